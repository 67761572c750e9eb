-- Counts the errors of background work that nothing has handled, which make a plain script exit with 1. An error in
-- serving a client's request is not among them, because that client has been answered or disconnected.

return { count = 0 }
