-- What a run includes beyond the tests of CI.
--
-- `./dev test --full` adds each scenario once. LUNODE_FULL=1 also has larger counts, which the specs choose themselves.

return { is_full = os.getenv "LUNODE_SCENARIOS" == "1" or os.getenv "LUNODE_FULL" == "1" }
