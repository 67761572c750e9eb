-- Settings of the node `main`: systemctl start lunode@main. To add a node, copy this file under another name.
-- `lunode help kv` lists all settings. Put the password in /etc/credstore/lunode.main.requirepass-file.
-- A changed credential takes effect on a restart, not on a reload.

-- listen = "127.0.0.1:6380"
-- sync = "always" -- or "everysec", with which a power failure loses about a second of writes
