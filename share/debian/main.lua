-- The settings of the node `main`: systemctl start lunode@main. A copy under another name is another node.
-- `lunode help kv` lists them all; a password is better in /etc/credstore/lunode.main.requirepass-file.
-- The node gets a changed credential when it restarts, not when it reloads.

-- listen = "127.0.0.1:6380"
-- sync = "everysec" -- or "always": on disk before the reply
