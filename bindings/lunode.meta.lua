---@meta
-- What the C modules give to Lua: types, units, errors. A spec compares it with the tables in bindings/*.c.
--
-- Times are in seconds (floats). Programming errors are raised at the caller. Run-time failures, such as I/O errors,
-- return `nil, message, code`, where `code` is a name such as "ECONNREFUSED".

---@alias lunode.code string  a status name: "ECONNREFUSED", "ETIMEDOUT", "ENOBUFS", "ECANCELED", "EOF", …

-- ---------------------------------------------------------------- lunode.loop

---@class lunode.loop
local loop = {}

---Returns the monotonic time of this loop iteration. It never decreases and is constant within a callback.
---@return number seconds
function loop.now() end

---Like `now`, but it also advances during a computation of more than 20 ms. Use it for deadlines; timers count from it.
---@return number seconds
function loop.clock() end

---Returns the current wall-clock time since the Unix epoch.
---@return number seconds
function loop.time() end

---Calls `fn(timer)` after `delay` seconds, and then every `interval` seconds if an interval is given.
---@param delay number
---@param fn fun(timer: lunode.timer)
---@param interval? number
---@return lunode.timer
function loop.timer(delay, fn, interval) end

---Calls `fn()` once, after the caller has returned: later in this loop iteration if called from a timer, otherwise in
---the next one. A call deferred by a deferred call runs in the next iteration.
---@param fn fun()
function loop.defer(fn) end

---Calls `fn()` in every loop iteration, after its callbacks and before buffered output is sent. Use it for group
---commit.
---@param fn fun()
---@return lunode.hook
function loop.before_sleep(fn) end

---Calls `fn(name)` when the process receives the signal ("TERM", "INT", "HUP", "USR1", "USR2", "WINCH", …). Does not keep the loop alive.
---@param name string
---@param fn fun(name: string)
---@return lunode.signal
function loop.signal(name, fn) end

---Returns a uniformly distributed integer in [low, high], from the kernel's random number generator.
---@param low integer
---@param high integer
---@return integer
function loop.random(low, high) end

---Returns this process's descriptor limit, its current and peak memory in bytes, the machine's total memory, and its
---user and system CPU time in seconds. In a simulated world, `pid` counts the node's starts and the usage is zero.
---@return {pid: integer, max_files: integer, rss: integer, peak_rss: integer, system_memory: integer, user: number, system: number}
function loop.process() end

---Returns histograms, since the process started, of how long `run` was busy between two sleeps and of timer lateness.
---The buckets are 0.1 ms, 1 ms, 10 ms, 0.1 s, 1 s and longer; `seconds` is the sum. In a simulated world all values are
---0.
---@return {turns: table, late: table}
function loop.durations() end

---Returns free heap memory to the operating system, which takes about 0.1 s per gigabyte. Does nothing in a simulated
---world.
function loop.trim() end

---Runs until nothing is active or `stop` is called.
function loop.run() end

---Runs one loop iteration, sleeping at most `seconds` (default 0) if there is nothing to do.
---@param seconds? number
---@return boolean alive  false if nothing is active any more
function loop.step(seconds) end

---Makes `run` return at the end of this iteration.
function loop.stop() end

---Sets the handler that receives every error raised by a callback, with its traceback. Without a handler, errors go to
---stderr. Returns the previous handler.
---@param fn? fun(traceback: string)
---@return fun(traceback: string)?
function loop.on_error(fn) end

---Passes an error to `on_error` as if a callback had raised it. Use it for caught errors that would otherwise go
---unreported.
---@param traceback string
function loop.report(traceback) end

---Lists the active timers, connections (until `on_close`), servers, hooks and signals, in no particular order. The
---`__name` in an object's metatable gives its type. Use it to find leaks.
---@return userdata[]
function loop.handles() end

---@class lunode.timer
local timer = {}

---Stops the timer; `again` restarts it.
function timer:close() end

---Restarts the timer, with a new delay if one is given.
---@param delay? number
function timer:again(delay) end

---Returns whether the timer is still pending.
---@return boolean
function timer:is_active() end

---@class lunode.hook
local hook = {}

---Removes the hook.
function hook:close() end

---@class lunode.signal
local signal = {}

---Removes the hook.
function signal:close() end

-- ---------------------------------------------------------------- lunode.tcp_client, lunode.tcp_server

---One TCP connection, from either side.
---@class lunode.conn
---@field data any  for the script's own use
local conn = {}

---Queues bytes, which are sent in order at the end of this loop iteration.
---@param data string|string[]  a string, or a list of strings that is queued atomically
---@return boolean? room  false if the queue is above the high watermark; `on_writable` is called when it falls below
---  the low watermark
---@return string? err, lunode.code? code  "ENOBUFS": the queue would exceed `cap`, so nothing was queued and the
---  connection closes; "EPIPE", "ENOTCONN": the connection is shut down or closed
function conn:write(data) end

---Stops reading, sends the queued output, then closes. `on_close` is called later, never within this call. A pending
---connect is completed first if output is queued.
function conn:close() end

---Closes immediately and discards the queued output.
function conn:abort() end

---As `abort`, but a TCP peer gets "ECONNRESET" instead of an orderly end. Use it if the end of the stream would look like the end of a message.
function conn:reset() end

---Sends the queued output, then shuts down the sending side (FIN). The peer can continue to send.
function conn:shutdown() end

---Stops reading, even within a batch of decoded messages. Input that has already arrived is kept.
function conn:pause() end

---Reads again.
function conn:resume() end

---@class lunode.conn_options
---@field low? integer  low watermark in bytes; `on_writable` is called below it (default 64 KiB)
---@field high? integer  high watermark in bytes; `write` returns false above it (default 1 MiB)
---@field cap? integer  hard limit in bytes; above it, `write` fails and the connection closes (default 64 MiB)
---@field shared_cap? integer  limit in bytes on the total unsent output of the server's connections. Above it, a write
---  to a connection with at least the average backlog fails with "ENOMEM" and closes that connection (default 0: no
---  limit)
---@field nodelay? boolean  (default true)
---@field idle_timeout? number|false  seconds without traffic in either direction before the connection closes with
---  "idle timeout …", "ETIMEDOUT" (default: none)
---@field read_timeout? number|false   seconds without a byte received, while reading is not paused (default: none)
---@field write_timeout? number|false  seconds for which the peer may accept none of the queued output (default: none)
---@field keepalive? number|false|{idle: integer?, interval: integer?, count: integer?}  TCP keepalive: idle seconds
---  before the first probe, seconds between probes (each up to 32767), and the number of probes (up to 127; default:
---  off)
---@field user_timeout? number|false  seconds for which sent data may stay unacknowledged before the connection closes
---  with "ETIMEDOUT". Unlike TCP_USER_TIMEOUT, this does not affect a peer that only reads slowly (default: the
---  system's, about 15 minutes)
---@field protocol? 2|3  RESP version of the replies that `on_message` returns and of `resp.reply` (default 2)
---@field authenticated? boolean  decoder "resp": false applies Redis's limits for unauthenticated clients, 10 arguments
---  of 16 KiB (default true)
---@field short_messages? boolean  decoder "resp", with `names`: false passes all commands to `on_message`, with their
---  names as sent (default true)
---@field max_args? integer  decoder "resp": maximum number of arguments of a command (default 1,048,576)
---@field max_bulk? integer  decoder "resp": maximum bytes of an argument (default 512 MiB)
---@field max_line? integer  decoder "line": maximum bytes of a line, excluding its terminator (default 64 KiB)
---@field max_message? integer  other decoders: maximum bytes of a message, up to 512 MiB (default 64 MiB; 64 KiB if the
---  decoder is a function)
---@field max_values? integer  decoder "msgpack": maximum number of values in a message, because small values need more
---  memory than their encoded size (default 1,048,576)

---Changes options of an open connection. If any option is invalid, none is changed. Does nothing after close.
---@param options lunode.conn_options
function conn:set(options) end

---Returns the remote address. For Unix sockets: "unix:/path" ("unix:" if unbound) and port 0.
---@return string? host, integer|string port_or_message, lunode.code? code
function conn:peer() end

---Returns the local address, in the same form as `peer`.
---@return string? host, integer|string port_or_message, lunode.code? code
function conn:sock() end

---Returns the credentials of the process at the other end of a Unix socket (SO_PEERCRED).
---@return integer? pid  0 if the peer is in a PID namespace that this process cannot see
---@return integer|string uid, integer|lunode.code gid  or the error: "EOPNOTSUPP" over TCP, "ENOTCONN"
function conn:credentials() end

---Returns `queued` (output not yet sent), `kept` (input not yet consumed by a message) and `fd` (-1 if there is none).
---@return {bytes_read: integer, bytes_written: integer, queued: integer, kept: integer, fd: integer, state: "connecting"|"open"|"closing"|"closed"}
function conn:stats() end

---Returns whether the connection is established and not closing.
---@return boolean
function conn:is_open() end

---Returns the negotiated TLS parameters, or nil if the connection is plaintext or not established.
---@return {version: string, cipher: string, alpn: string?, peer: string?}?  `peer` is the subject of the peer's
---  certificate
function conn:tls() end

---TLS options. The minimum version is 1.2, or the `MinProtocol` of OpenSSL's configuration if that is higher. Files are
---in PEM format and are cached until they change. An unusable file, or an encrypted or mismatched key, raises an error.
---@class lunode.tls_options
---@field cert? string  path of the certificate and its intermediate chain; required for servers
---@field key? string  path of the private key (default: in `cert`)
---@field ca? string  path of the trusted CA certificates (default: the system's)
---@field verify? boolean|"optional"  whether to verify the peer's certificate. Clients: default true. Servers: default
---  true if `ca` is given, otherwise no client certificate is requested; "optional" verifies a certificate only if the
---  client sends one
---@field server_name? string  clients: the name that the server's certificate must match (default: the host); ""
---  accepts any certificate issued by `ca`
---@field plain? boolean  servers: also accept plaintext clients that speak first, for enabling TLS without downtime.
---  Their `conn:tls()` is nil
---@field alpn? string[]  ALPN protocols in order of preference; the handshake fails if the two sides share none
---@field loaded? userdata  clients: the result of `tcp_client.load_tls`, used instead of `cert`, `key`, `ca`, `verify` and `alpn`

---Length-prefixed frames: the payload's length, then the payload.
---@class lunode.length
---@field length 1|2|4|8  size of the length prefix in bytes
---@field endian? "big"|"little"  (default "big")
---@field max? integer  maximum payload size, checked before any of the payload is buffered (default: `max_message`, or
---  else 64 MiB)

---A decoder splits input into messages and encodes the values that `on_message` returns. A message is delivered as soon
---as its last byte arrives, however the input was fragmented. An incomplete message is buffered (`stats().kept`); at
---the end of the stream it is dropped without reaching `on_message`, but it is still visible in `on_end`. Input that
---the decoder rejects goes to `on_bad_message`, and the connection then closes with EPROTO.
---
---* `"line"`: `(conn, line)`, ended by LF or CRLF, which are taken off. Returned: a string, which is written with "\n" behind it.
---* `{length = …}`: `(conn, payload)`. Returned: a string, which is written as a frame.
---* `"msgpack"`: `(conn, value)` for each top-level value, decoded as `msgpack.decode` does. Returned: a value, which is encoded (`msgpack.null` for nil).
---* `"resp"`: `(conn, name, arg, …)` for each command. Returned: the reply, nil included (see lunode.resp).
---* a function: `(conn, value)`. Returned: a string, which is written as it is.
---
---Except with "resp", returning nothing or nil writes nothing.
---
---A decoder function receives all buffered bytes and the position at which the next message starts. It returns the
---message (not nil) and the position after it. If it needs more input, it returns nil and, preferably, the total size
---of the message; it is then not called again until that many bytes have arrived. Without the size, it is called on
---each arrival and the buffer is copied each time, so keep `max_message` small. For malformed input it returns nil and
---an error message. An error that it raises goes to loop.on_error, and the connection closes with ECALLBACK.
---@alias lunode.decoder_function fun(bytes: string, position: integer): any, (integer|string)?

---@class lunode.conn_callbacks : lunode.conn_options
---@field on_read? fun(conn: lunode.conn, data: string)
---@field on_writable? fun(conn: lunode.conn)  called when the queue falls below the low watermark after `write`
---  returned false
---@field on_end? fun(conn: lunode.conn)  called when the peer shuts down its sending side; without this callback, the
---  connection closes once its queue is sent
---@field on_close? fun(conn: lunode.conn, err: string?, code: lunode.code?)  called exactly once, after all other
---  callbacks; the code is "ECALLBACK" if a callback raised an error
---@field decoder? "line"|"resp"|"msgpack"|lunode.length|lunode.decoder_function  splits the input into messages; see
---  lunode.decoder_function
---@field on_message? fun(conn: lunode.conn, ...): any  called for each message, in order, unless reading is paused. The
---  decoder encodes and writes its return value. Above the high watermark, no messages are delivered until the queue
---  has drained (backpressure)
---@field queue_replies? boolean  keep delivering messages while the peer does not read the replies, which queue up to
---  `cap`; for peers that send everything before they read (default false)
---@field on_long_message? fun(conn: lunode.conn, name: string, args: string[]): any  like on_message, for commands of
---  more than 4096 arguments; without it the decoder rejects them
---@field on_short_message? fun(conn: lunode.conn, value: any, a: any, b: any, c: any): any  like on_message, for
---  commands of up to three arguments whose name is bound in `names`; receives the bound value
---@field names? lunode.resp.names  decoder "resp"
---@field ahead? lunode.rows  with `names`: the rows whose keys are the first arguments of commands that take views. The
---  keys of pipelined commands, and the members of one collection, are prefetched into the CPU cache together
---@field on_error? fun(conn: lunode.conn, err: any): any  called when on_message raises `err` (a string includes its
---  traceback; other values are unchanged). Its return value is the reply, and the connection stays open. Without it,
---  the connection closes with ECALLBACK
---@field on_bad_message? fun(conn: lunode.conn, err: string)  called when the decoder rejects the input. It may write a
---  final reply; the connection then closes with EPROTO

---@class lunode.tcp_client
local tcp_client = {}

---@class lunode.client_options : lunode.conn_callbacks
---@field connect_timeout? number  seconds, including the TLS handshake (default 5)
---@field tls? boolean|lunode.tls_options  true verifies the server's certificate against the system's CAs (default
---  false)
---@field on_connect? fun(conn: lunode.conn, err: string?, code: lunode.code?)  called exactly once, never within
---  `connect`; the error is nil on success

---Starts connecting and returns immediately. `on_connect` receives the outcome, and a failed connect also calls
---`on_close`. A name is resolved on another thread. Its addresses are tried in order, alternating IPv6 and IPv4; each
---attempt starts 250 ms after the previous one, or when that fails (RFC 8305), and the first to succeed is used.
---`connect_timeout` covers all of this. Name resolution fails with "ENOTFOUND", "EAGAIN" (no name server responds),
---"EDNS" (the server refuses) or "ENOBUFS" (1,000 lookups are pending).
---@param host string  a name, numeric IPv4 or IPv6 ("fe80::1%eth0"), "localhost", "unix:/path" or "unix:@abstract"
---@param port? integer  not for Unix sockets
---@param options lunode.client_options
---@return lunode.conn
function tcp_client.connect(host, port, options) end

---@class lunode.tls_certificate
---@field not_before integer  Unix time from which the certificate and its chain are valid
---@field not_after integer  Unix time at which the certificate, or the first one of its chain, expires
---@field untrusted? string  why the authorities in `ca` reject the certificate

---Reads and validates TLS files now, and raises if they cannot be used. Connections that pass the result as `tls.loaded`
---are not affected by later changes to the files. A simulated world reads no files, and its certificates never expire.
---@param options lunode.tls_options
---@return userdata loaded
---@return lunode.tls_certificate? certificate  if `cert` is given
function tcp_client.load_tls(options) end

---@class lunode.tcp_server
local tcp_server = {}

---@class lunode.server_options : lunode.conn_callbacks
---@field backlog? integer  (default 511)
---@field reuseport? boolean  SO_REUSEPORT: lets several processes listen on one port (default false)
---@field ipv6_only? boolean  a listener on "::" does not accept IPv4 (default false)
---@field mode? string  permissions of a Unix socket's file, in octal digits such as "0600" (default: set by the umask)
---@field max_connections? integer  above this number, new connections wait in the backlog (default: no limit)
---@field tls? false|lunode.tls_options  clients have ten seconds for the handshake; `on_connect` is called after it (default false)
---@field spare_files? integer  file descriptors that are reserved for the rest of the process, at most an eighth of
---  `ulimit -n`; if only these are free, new connections wait in the backlog (default 16)
---@field on_connect? fun(conn: lunode.conn)

---Listens for connections. A Unix socket's file is removed when the server closes. A stale socket file is replaced. A
---socket in use fails with "EADDRINUSE"; a file that is not a socket fails with "ENOTSOCK" and is never deleted.
---@param host string  numeric IPv4 or IPv6, "localhost" (its IPv4 address), "unix:/path" or "unix:@abstract"; other names are refused
---@param port? integer  0 lets the kernel choose; not for Unix sockets
---@param options lunode.server_options
---@return lunode.server? server
---@return string? err, lunode.code? code
function tcp_server.listen(host, port, options) end

---@class lunode.server
local server = {}

---Stops listening. Existing connections stay open.
function server:close() end

---Returns the listening address, including the port that the kernel chose.
---@return string? host, integer|string port_or_message, lunode.code? code
function server:sock() end

---Returns the number of connections.
---@return integer count  open connections of this server
function server:connections() end

---Returns the total unsent output and the total unconsumed input of the server's connections.
---@return integer bytes  as of the end of the last loop iteration
function server:queued() end

---Returns the bytes received and sent by all of the server's connections, including closed ones.
---@return integer received, integer sent  bytes
function server:traffic() end

---Changes the TLS options for new connections. Files that have changed are read again.
---@param tls false|lunode.tls_options
function server:set_tls(tls) end

---Holds back output, for replies that must wait until a write is durable. Output that the server's connections queue in
---this loop iteration or later is sent only after `release` is called with this mark or a higher one. Output from
---earlier iterations is unaffected, and a closing connection still sends its held output first. Call it before the
---iteration ends, at the latest in `loop.before_sleep`.
---@param mark integer  non-negative; a mark below the previous one has no effect
function server:hold(mark) end

---Sends the output that is held for this mark or a lower one.
---@param mark integer
function server:release(mark) end

-- ---------------------------------------------------------------- lunode.udp

---@class lunode.udp
local udp = {}

---@class lunode.udp_options
---@field on_message? fun(socket: lunode.udp_socket, data: string, host: string, port: integer)  called for each datagram with its source address. An error goes to `loop.on_error`, and the socket stays open

---Opens a UDP socket, which keeps the loop running until it is closed. The socket uses only the address family of `host`.
---@param host string  numeric IPv4 or IPv6, or "localhost" (its IPv4 address); other names fail with "ENOTFOUND"
---@param port integer  0 lets the kernel choose
---@param options lunode.udp_options
---@return lunode.udp_socket? socket
---@return string? err, lunode.code? code
function udp.bind(host, port, options) end

---@class lunode.udp_socket
local udp_socket = {}

---Passes one datagram to the kernel now. Success does not imply delivery. After a failure nothing was sent, and the
---socket remains usable.
---@param data string  at most 65,507 bytes; may be empty
---@param host string  numeric, or "localhost"
---@param port integer
---@return true? sent
---@return string? err, lunode.code? code  "EAGAIN": the send buffer is full; "EMSGSIZE", "ENOTFOUND", "EAFNOSUPPORT", "ENOTCONN", …
function udp_socket:send(data, host, port) end

---Returns the local address.
---@return string? host, integer|string port_or_message, lunode.code? code
function udp_socket:sock() end

---Returns counts of datagrams since `bind`, also after `close`. `dropped` counts those that the kernel discarded on
---arrival, usually because the receive buffer was full; it is nil if the kernel does not report it (before Linux 4.12).
---@return {sent: integer, send_errors: integer, received: integer, dropped: integer?}
function udp_socket:stats() end

---Releases the port now and discards unread datagrams. No callback follows. Idempotent.
function udp_socket:close() end

-- ---------------------------------------------------------------- lunode.decoder

---The connection decoders without a socket, for scripts that get their input elsewhere. The simulator uses them, so its
---connections decode exactly as real ones do.
---@class lunode.decoder_module
local decoder = {}

---@class lunode.decoder_options
---@field decoder "line"|"resp"|"msgpack"|lunode.length|lunode.decoder_function  the wire format
---@field long_messages? boolean  decoder "resp": accept commands of more than 4096 arguments (default false)
---@field names? lunode.resp.names  decoder "resp": commands that are bound in it are returned as "short" messages
---@field short_messages? boolean  this and the following fields are the same as the connection options
---@field protocol? 2|3
---@field authenticated? boolean
---@field max_args? integer
---@field max_bulk? integer
---@field max_line? integer
---@field max_message? integer
---@field max_values? integer

---@param options lunode.decoder_options
---@return lunode.decoder_object
function decoder.new(options) end

---Checks whether a connection option belongs to the decoders (`decoder` and the fields after it in
---lunode.decoder_options), and whether the value is valid.
---@param key string
---@param value any
---@return boolean? known  false if it is not a decoder option; nil if it is one but the value is invalid
---@return string? err
function decoder.check(key, value) end

---@class lunode.decoder_object
local decoder_object = {}

---Appends input to the decoder's buffer.
---@param bytes string
function decoder_object:feed(bytes) end

---Removes and returns the next message from the buffer. An error raised by a decoder function propagates, after which
---the decoder cannot be used.
---@return "message"|"long"|"short"|nil kind  "long": the name and argument list of a long command; "short": the values
---  that on_short_message receives, whose views are valid until the next `next` or `feed`; nil: more input is needed,
---  or the input was rejected
---@return any ...  the values that `on_message` receives, or the reason why the input was rejected
function decoder_object:next() end

---Encodes a value as a connection encodes the result of `on_message`. Raises an error if the protocol cannot represent
---it.
---@param value any
---@return string? bytes  nothing if there is no output
function decoder_object:encode(value) end

---Changes the limits and the protocol. If any option is invalid, none is changed.
---@param options lunode.decoder_options  without `decoder` and `long_messages`
function decoder_object:set(options) end

---@return integer bytes  buffered bytes that no message has consumed yet
function decoder_object:kept() end

---Frees the decoder. If a decoder function refers to this object, the object is not collected until it is closed.
function decoder_object:close() end

-- ---------------------------------------------------------------- lunode.resp

---The Redis protocol (RESP). Lua values are encoded as replies: a string as a bulk string, an integer as an integer,
---nil or `null` as null, a boolean as `#t` (RESP3) or `:1` (RESP2), a float as a double (a bulk string in RESP2), and a
---list as an array, which may be nested. The tagged values below give the other types.
---@class lunode.resp
---@field null userdata        null inside of arrays (`$-1`, RESP3 `_`)
---@field null_array userdata  the null array (`*-1`, RESP3 `_`)
---@field OK lunode.resp.raw   `+OK`
local resp = {}

---A table of command names and their values. A connection with the option `names` looks up each command's name in the
---received bytes, ignoring case, and calls on_short_message with the value, without creating a string for the name.
---@class lunode.resp.names
local names = {}

---An empty one.
---@return lunode.resp.names
function resp.names() end

---Binds a name, replacing any previous binding. With `views`, arguments arrive as views instead of strings: opaque
---values that `words`, `batch:add` and `rows` accept like strings, and that can be returned as a reply. A view is valid
---only during its command; later use raises an error. With "list", all arguments arrive as one view, which `words`,
---`count`, `batch:add` and `rows:put_list` accept as a list of strings; with "long", this applies to commands of more
---than three arguments.
---@param name string  at most 64 bytes, case-insensitive
---@param value any
---@param min integer  arguments, from 0 to 3, with "list" and "long" to 255
---@param max integer
---@param views? boolean|integer|"list"|"long"  true: all arguments; a number: from that one on
---@param member? integer  the argument, from 1 on, that names a member of the key's collection: see the connections' option `ahead`
function names:bind(name, value, min, max, views, member) end

---@param name string
function names:unbind(name) end

---@param name string
---@param count integer  arguments
---@return any value  nil if the name is not bound for this number of arguments
---@return boolean? listed  its arguments come as a list
function names:find(name, count) end

---Converts views to strings; strings are returned unchanged.
---@param ... any  strings, views, lists of strings or views of such lists, which are flattened; a trailing nil is
---  ignored
---@return string ...
function resp.words(...) end

---Returns the number of strings that `words` would return.
---@param words any  a string, a view, a list of strings or a view of one
---@return integer
function resp.count(words) end

---Parses a string or a view as an integer by Redis's rules: no sign except "-", no spaces, no leading zeros, and within
---64 bits.
---@param text any  a string or a view
---@return integer? n  nil if it is not such an integer
function resp.integer(text) end

---A pre-encoded value, or one whose RESP type has no Lua equivalent.
---@class lunode.resp.raw

---`+text`.
---@param text string
---@return lunode.resp.raw
function resp.status(text) end

---`-text`. Line breaks become spaces.
---@param text string  "ERR …", with its code in front
---@return lunode.resp.raw
function resp.error(text) end

---Wraps bytes that are already encoded as any number of replies. Use "" for a command that is answered later or not at
---all.
---@param bytes string
---@return lunode.resp.raw
function resp.raw(bytes) end

---RESP3 map from a flat list {key, value, …}; RESP2: the flat array.
---@param list any[]
---@return table
function resp.map(list) end

---RESP3 set; RESP2: array.
---@param list any[]
---@return table
function resp.set(list) end

---RESP3 push; RESP2: array.
---@param list any[]
---@return table
function resp.push(list) end

---RESP3 verbatim string ("txt"); RESP2: bulk.
---@param text string
---@return table
function resp.verbatim(text) end

---Encodes one value as a reply. Raises an error for functions, other userdata, and lists nested more than 32 deep.
---@param value any
---@param protocol? 2|3  (default 2)
---@return string
function resp.encode(value, protocol) end

---Encodes one value directly into the connection's queue; otherwise like `conn:write(resp.encode(value, protocol))`.
---@param conn lunode.conn
---@param value any
---@param protocol? 2|3  (default: the connection's, or what its metamethod `__protocol` returns; else 2)
---@return boolean? room
---@return string? err, lunode.code? code
function resp.reply(conn, value, protocol) end

---Encodes a command as an array of bulk strings (numbers are turned into strings).
---@param ... string|number
---@return string
function resp.command(...) end

---Decodes one reply from `bytes` at `position` (default 1). An error becomes `{err = "ERR …"}`, a status `{ok =
---"PONG"}`, null `resp.null`, a map, set or push a flat list with `kind = "map"|"set"|"push"`, a double a float, and a
---big number a string of digits. Attributes are skipped.
---@param bytes string
---@param position? integer
---@return any value  nil when more bytes are needed
---@return integer|string next_or_message  the position of the next reply, or an error message if `value` is nil
---@return lunode.code? code  "EPROTO" if the input is malformed
function resp.decode(bytes, position) end

---Returns the undecoded bytes of one reply at `position` (default 1), for forwarding. It can be used as a decoder
---function.
---@param bytes string
---@param position? integer
---@return string? reply  nil when more bytes are needed
---@return integer|string next_or_message  the position of the next reply; without a reply, the minimum size of the
---  incomplete one, or an error message
function resp.split(bytes, position) end

-- ---------------------------------------------------------------- lunode.msgpack

---MessagePack. Lua values are encoded in the shortest format: a string as str, an integer as int, a float as float (32
---bits if that is lossless; all NaNs are encoded alike), nil and `null` as nil, and a boolean as bool. A table with the
---keys 1 … n, or an empty table, is an array. Any other table is a map, sorted by the bytes of its encoded keys, so
---equal tables have equal encodings. Metatables other than the tags below are ignored. Arrays and maps nest at most 32
---deep.
---@class lunode.msgpack
---@field null userdata  represents nil in arrays and maps; nil is decoded to it
local msgpack = {}

---A byte string that is encoded as bin. `tostring(bin)` and `bin.data` return the bytes.
---@class lunode.msgpack.bin
---@field data string

---@class lunode.msgpack.ext
---@field type integer  -128 … 127; negative types are reserved by MessagePack (-1: timestamp)
---@field data string

---Tags the table as an array and returns it. Its length is `#table`, or `table.n` if that is an integer, as
---`table.pack` sets it; holes are then encoded as nil.
---@generic T: table
---@param table T
---@return T table
function msgpack.array(table) end

---Tags the table as a map, whatever its keys are, and returns it.
---@generic T: table
---@param table T
---@return T table
function msgpack.map(table) end

---@param data string
---@return lunode.msgpack.bin
function msgpack.bin(data) end

---@param type integer  -128 … 127
---@param data string
---@return lunode.msgpack.ext
function msgpack.ext(type, data) end

---Encodes a value. Raises an error for functions, other userdata, cyclic or too deeply nested tables, and output above
---1 GiB.
---@param value any
---@return string
function msgpack.encode(value) end

---Like `encode`, but stops as soon as the output exceeds `max` bytes.
---@param max integer
---@param value any
---@return string? bytes
---@return string? err, lunode.code? code  "EMSGSIZE"
function msgpack.encode_within(max, value) end

---Unpacks a decoded message if it is a valid MessagePack-RPC request whose arguments are all strings, numbers or
---booleans.
---@param message any
---@return integer? id  nothing for any other message
---@return string? method
---@return any[]? params
function msgpack.plain_request(message) end

---Encodes the value directly into the connection's queue; otherwise like `conn:write(msgpack.encode(value))`.
---@param conn lunode.conn
---@param value any
---@param max? integer  maximum size in bytes; a larger value is not written
---@return boolean? room
---@return string? err, lunode.code? code  "EMSGSIZE": larger than max
function msgpack.write(conn, value, max) end

---@class lunode.msgpack.decode_options
---@field bin? boolean  true decodes bin as lunode.msgpack.bin; otherwise it becomes a string, like str
---@field max_message? integer  maximum size of the value in bytes (default 64 MiB)
---@field max_values? integer  maximum number of nested values (default 1,048,576)

---Decodes one value from `bytes` at `position` (default 1). Integers above 2^63 - 1 become the nearest float, nil
---becomes `null`, and ext becomes lunode.msgpack.ext. A map that would be encoded as an array, such as an empty one, is
---tagged with `msgpack.map`. If a key is repeated, the last value wins.
---@param bytes string
---@param position? integer
---@param options? lunode.msgpack.decode_options
---@return any value  nil when more bytes are needed
---@return integer|string|nil next_or_message  the position of the next value, or an error message if `value` is nil
---@return lunode.code? code  "EPROTO" if the input is malformed or exceeds a limit
function msgpack.decode(bytes, position, options) end

-- ---------------------------------------------------------------- lunode.json

---JSON. A table with the keys 1 … n, or an empty table, is an array. Any other table is an object with its keys sorted
---bytewise, so equal tables have equal encodings. Keys must be strings or integers; integers become strings. Numbers
---keep their type and value: a float is written with a decimal point or an exponent, and with the fewest digits that
---round-trip. Null and the tags are shared with lunode.msgpack, so either module can encode what the other has decoded.
---@class lunode.json
---@field null userdata  represents nil in arrays and objects; null is decoded to it
local json = {}

---Tags the table as an array and returns it; see `msgpack.array`.
---@generic T: table
---@param table T
---@return T table
function json.array(table) end

---Tags the table as an object and returns it: `json.object {}` is encoded as `{}`.
---@generic T: table
---@param table T
---@return T table
function json.object(table) end

---Encodes a value. Raises an error for NaN, infinities, strings that are not UTF-8, functions, cyclic tables, nesting
---deeper than 100, and output above 1 GiB.
---@param value any
---@param indent? string  spaces or tabs, for pretty-printing with one value per line (default: a single line)
---@return string
function json.encode(value, indent) end

---@class lunode.json.decode_options
---@field max_bytes? integer  maximum size of the input (default 64 MiB; never more than 4 GiB)
---@field max_depth? integer  maximum nesting of arrays and objects (default 100, which is also the upper limit)

---Decodes one JSON value. Null becomes `json.null`. A number without a decimal point or an exponent becomes an integer,
---or the nearest float if it exceeds 64 bits. Objects are tagged with `json.object`. An unpaired escaped surrogate
---becomes U+FFFD. If a key is repeated, the last value wins.
---@param text string
---@param options? lunode.json.decode_options
---@return any value  nil if the input is rejected
---@return string? err, lunode.code? code  "EPROTO", with the line number: malformed or nested too deeply; "EMSGSIZE":
---  longer than `max_bytes`
function json.decode(text, options) end

-- ---------------------------------------------------------------- lunode.base64

---Base64 encoding and decoding (RFC 4648, section 4).
---@class lunode.base64
local base64 = {}

---@param bytes string
---@return string text  padded with "="
function base64.encode(bytes) end

---Decodes base64, ignoring characters outside its alphabet.
---@param text string
---@return string bytes
function base64.decode(text) end

-- ---------------------------------------------------------------- lunode.gzip

---Incremental gzip decompression (RFC 1952), as the HTTP client uses it.
---@class lunode.gzip
local gzip = {}

---@return lunode.gzip.decoder
function gzip.decoder() end

---@class lunode.gzip.decoder
local gzip_decoder = {}

---Gives it more input. Call `next` until it returns nil before feeding again.
---@param bytes string
function gzip_decoder:feed(bytes) end

---Decompresses up to 64 KiB. The caller has to bound the total: input can expand a thousandfold.
---@return string? piece  nil, without an error, if more input is needed
---@return string? err, lunode.code? code  "EPROTO": the input is not gzip, or is corrupt
function gzip_decoder:next() end

---Whether the input so far ends with a complete member whose checksum is correct.
---@return boolean
function gzip_decoder:is_complete() end

---Frees its memory at once.
function gzip_decoder:close() end

-- ---------------------------------------------------------------- lunode.file_io

---Files as a whole, read and written by a thread in the order of the calls: what lunode.file is made on.
---@class lunode.file_io
local file_io = {}

---@param path string
---@param max integer  bytes of the longest file
---@param callback fun(text: string?, err: string?, code: lunode.code?)
function file_io.read(path, max, callback) end

---@param path string
---@param data string
---@param mode integer?  nil: an existing file keeps its mode, and a new file gets 0644 less the umask
---@param callback fun(ok: boolean?, err: string?, code: lunode.code?)
function file_io.write(path, data, mode, callback) end

-- ---------------------------------------------------------------- lunode.program

---Programs that run beside this one: what lunode.process is made on.
---@class lunode.program
local program = {}

---Starts one. Its callback is called with "output" or "errors" and what it writes there, or alone at the end of that; and with "exit" and its
---code, or "signal" and the name of the one that ended it.
---@param words string[]  the program, found in the PATH of its own environment, and its arguments
---@param env string[]    "NAME=value": beside our own environment, or in place of variables there
---@param dir string?     where it runs (default: where we do)
---@param input string    what it can read
---@param callback fun(what: "output"|"errors"|"exit"|"signal", value: string|integer|nil)
---@return lunode.program.object? program
---@return string? err, lunode.code? code
function program.start(words, env, dir, input, callback) end

---@class lunode.program.object
local program_object = {}

---Sends a signal to it, and to all that it has started.
---@param signal? "TERM"|"KILL"|"INT"|"HUP"|"USR1"|"USR2"  (default "TERM")
function program_object:kill(signal) end

---Reads nothing more of what it writes; then it has to wait.
function program_object:pause() end

---Reads again.
function program_object:resume() end

---Closes its input, output and standard error, which a descendant may hold open. Only "exit" or "signal" is reported afterwards.
function program_object:close_pipes() end

-- ---------------------------------------------------------------- lunode.http_parser

---HTTP/1.1 messages out of bytes, however these were cut: what lunode.http is made on. A pure function of bytes. Strict: what others could
---read in another way (a length given twice, a field that goes on in the next line, a lone CR or LF) is refused.
---@class lunode.http_parser
local http_parser = {}

---@param kind "request"|"response"  what it reads
---@param max_head? integer  bytes of a head (default 16 KiB); what comes beside the data of a body has as many
---@return lunode.http_parser.object
function http_parser.new(kind, max_head) end

---@class lunode.http_parser.object
local http_parser_object = {}

---@class lunode.http_parser.head
---@field method? string   of a request
---@field target? string   of a request: as it was sent
---@field status? integer  of a response
---@field reason? string   of a response
---@field minor integer    of the version: 1 for HTTP/1.1
---@field keep_alive boolean  another message may follow
---@field length? integer  of the body, where the head tells it
---@field headers table<string, string|string[]>  by names in lower case; of a name that comes again the values are joined by ", " (cookies by
---  "; "), but for `set-cookie`, which is a list

---Gives it bytes that have come.
---@param bytes string
function http_parser_object:feed(bytes) end

---What comes next: a message is one "head", any number of "body", one "end".
---@return "head"|"body"|"end"|nil what  nil alone: more bytes are needed
---@return lunode.http_parser.head|string|nil value  of "head" and "body"; or what is wrong
---@return lunode.code? code  "EPROTO": malformed; "EMSGSIZE": longer than max_head
function http_parser_object:next() end

---Whether bytes have been fed that `next` has not consumed yet.
---@return boolean
function http_parser_object:has_input() end

---As `feed`. If the bytes begin with a whole ordinary request, it is consumed and returned, which takes much less time
---than `next`. Ordinary means HTTP/1.1 with keep-alive, a path and one valid Host, without Transfer-Encoding, Expect or
---an upgrade.
---@param bytes string
---@param max_body integer  a request with a longer body is left to `next`
---@return { method: string, path: string, query_text: string?, headers: table, unread: string? }? request  `unread` is its body
---@return boolean? has_input  more bytes follow it
function http_parser_object:take_request(bytes, max_body) end

---Takes the bytes that `next` has not consumed: after an upgrade, they belong to the new protocol.
---@return string
function http_parser_object:take_input() end

---Tells it that no more bytes come: the end of some responses.
function http_parser_object:finish() end

---The next response has no body, as it answers HEAD.
function http_parser_object:skip_body() end

---Gives its memory back at once.
function http_parser_object:close() end

-- ---------------------------------------------------------------- lunode.store

---An ordered key-value store of byte strings, sorted as by memcmp. Writes are buffered in memory and are visible to
---reads immediately. With a write-ahead log, call `advance` after each entry, and a background thread flushes the
---writes to disk. Without a log, `commit` writes them as one atomic, durable batch.
---@class lunode.store
local store = {}

---@class lunode.store_options
---@field create? boolean  create the directory if it does not exist (default true)
---@field cache? integer  cache size in bytes: an eighth for the engine's blocks and the rest for rows (default 64 MiB).
---  In addition, repeatedly read ranges use up to a quarter of this size, and replies built from them up to an eighth
---@field engine? string  "leveldb", "rocksdb" or "memory" (default: the directory's engine; "leveldb" for a new
---  directory)
---@field overlay? integer  bytes of writes in memory that trigger a flush (default 32 MiB)
---@field limit? integer  bytes of writes in memory above which `room` reports backpressure (default 96 MiB)
---@field max_age? number    seconds after which writes are flushed at the next `advance` (default 30)
---@field on_flushed? fun(err?: string, code?: lunode.code, index: integer)  called when everything up to the index is
---  on disk, so the log's prefix can be dropped; or with an error if the flush failed permanently. The "memory" engine
---  never calls it
---@field on_room? fun()  called when there is capacity again, after `room` reported none

---Opens the store in a directory. Only one process at a time can have it open.
---@param dir? string  nil only for the engine "memory", which then touches no disk
---@param options? lunode.store_options
---@return lunode.store_handle? store
---@return string? err, lunode.code? code  "ELOCKED": in use by another process; "EVERSION": created by a newer lunode;
---  "EFOREIGN": not a data directory; "EENGINE": created by another engine; "EINVAL": no such engine; "ENOSYS": engine
---  not in this build; "ECORRUPT", "EACCES", "ENOSPC", …
function store.open(dir, options) end

---@class lunode.store_info
---@field format integer
---@field engine string
---@field locked boolean  a process has it open
---@field pid integer?  that process, if it is known

---Inspects a data directory without opening or changing it.
---@param dir string
---@return lunode.store_info? info
---@return string? err, lunode.code? code  "ENOENT" if it is missing or empty; otherwise as for `open`
function store.inspect(dir) end

---Deletes a data directory: the store's files, the log in `log`, a cluster member's `data-0` and `data-1`, and the
---directory itself.
---@param dir string
---@param keep? boolean  keep the empty directory (default false)
---@return boolean? ok
---@return string? err, lunode.code? code  "ELOCKED": a process has it open; "EFOREIGN": not lunode's, so nothing is
---  deleted; "ENOTEMPTY": it contains other files, which are kept; "ENOENT", …
function store.remove(dir, keep) end

---@class lunode.store_handle
local handle = {}

---Returns the value stored under the key, or nil without an error if there is none.
---@param key string
---@return string? value
---@return string? err, lunode.code? code
function handle:get(key) end

---Stores a row, replacing any existing one. Raises an error once a flush has failed.
---@param key string
---@param value string
function handle:put(key, value) end

---Deletes a row if it exists.
---@param key string
function handle:delete(key) end

---Deletes all rows of a range with one tombstone, which hides them from reads immediately. The engine's rows are
---removed in the background.
---@param from string  first key, inclusive
---@param to? string   end, exclusive (default: no end)
function handle:delete_range(from, to) end

---Deletes rows whose keys begin alike.
---@param prefix string
---@param ends string     how they end, in a row
---@param width integer   of each end: up to 64 bytes
---@param skip? integer   bytes that the values are wanted without (default: they are not wanted)
---@return (string|false)[]? values  false: there was no such row
function handle:take_all(prefix, ends, width, skip) end

---Puts one value into rows whose keys begin alike.
---@param prefix string
---@param ends string
---@param width integer
---@param value string
function handle:put_all(prefix, ends, width, value) end

---Reads part of a value without copying the rest. Raises if the row cannot be read.
---@param key string
---@param offset integer  from 0
---@param length integer
---@return string? bytes  fewer than `length` if the value ends before; nothing if there is no such row
---@return integer? size  the length of the whole value
function handle:get_part(key, offset, length) end

---Overwrites part of a value, which is created or padded with zeros as needed. Raises if the row cannot be read or
---written, or if the value would be longer than 32 KiB.
---@param key string
---@param offset integer  from 0
---@param bytes string
---@return integer size  the new length of the value
function handle:put_part(key, offset, bytes) end

---Reads part of a byte string that is stored in rows of `size` bytes, whose keys are `prefix` and a 32-bit big-endian
---index. Bytes that no row has are zeros. Raises if a row cannot be read.
---@param prefix string   at most 32 bytes
---@param size integer    1 to 16384
---@param offset integer  from 0
---@param length integer
---@return string
function handle:read_span(prefix, size, offset, length) end

---Writes part of such a byte string.
---@param prefix string
---@param size integer
---@param offset integer
---@param bytes string
---@param replace? boolean  replace the rows without reading them; `offset` must be the start of a row
---@return integer created  the number of new rows; with `replace`, of all written rows
function handle:write_span(prefix, size, offset, bytes, replace) end

---Sets the savepoint for `rollback`. Savepoints do not nest.
function handle:begin() end

---Undoes the writes since the last `begin`, `advance`, `commit`, `flush` or `snapshot`.
function handle:rollback() end

---Iterates over the rows in key order: `for key, value in s:scan(from, to) do`. Each step returns the next row of the
---store's current state, so writing, flushing and committing during a scan are allowed. Raises an error if a row cannot
---be read or the store was closed.
---@param from string  first key, inclusive
---@param to? string   end, exclusive (default: no end)
---@param options? {reverse?: boolean}  reverse: from the last row to the first
---@return fun(): string?, string?
function handle:scan(from, to, options) end

---Returns the rows of a range as one ordered list, which is much faster than a scan.
---@param from string    first key, inclusive
---@param to? string     end, exclusive (default: no end)
---@param what? string   "keys", "values", or "both": key, value, key, value … (default "both")
---@param limit? integer at most so many rows (default: all)
---@param skip? integer  bytes left out at the start of each key (default 0)
---@param reverse? boolean  from the last row to the first (default false)
---@param offset? integer  rows left out before the first one (default 0)
---@return string[]
function handle:collect(from, to, what, limit, skip, reverse, offset) end

---Tells that parts of a range are asked for again and again. If they are not too many, its rows are brought into memory, at the second
---time, and stay there up to the next flush but one: what then asks for a part of it asks the disk no more.
---@param from string    first key, inclusive
---@param to string      end, exclusive
---@param count integer  rows of it, about
---@return boolean loaded  memory has them all
function handle:load(from, to, count) end

---Tells that there are no rows with this prefix but those that will be written from now on: reads of such rows and walks over
---them do without the engine as long as memory has them all, up to some flushes later.
---@param prefix string  of 16 bytes at most, else nothing is remembered
function handle:fresh(prefix) end

---For who reads, and needs rows that are none: what is put from now on is lent, until a call without a prefix. Reads see it until the next write,
---`begin` or `snapshot`, and at the latest until the next `lend` in another turn of the loop; it never reaches the disk. Sets the mark of `rollback`.
---@param prefix? string  that all lent rows have, and no other row; at most 16 bytes
function handle:lend(prefix) end

---Small collections of users, each as a whole in its key's row: see core/types/packed.h.
---@param kind string     one byte, as of `rows`
---@param type integer    1 a list, 2 a set, 3 a sorted set, 4 a hash
---@return lunode.packed
function handle:packed(kind, type) end

---The rows of a range as the reply to a command, as a view: it is for one reply, and ends with the next one that is made. What is in
---it is what `collect` gives, without a string of Lua's for each.
---@param from string      first key, inclusive
---@param to? string       end, exclusive (default: no end)
---@param what? string     "keys", "values", "both"; or "scores": of keys that are a score and a member, both (default "both")
---@param kind? string     "array", "set", or "map": what it is in RESP3 (default "array")
---@param known? integer   how many rows the range has: where memory has them all, the disk is not asked (default: nobody knows)
---@param skip? integer    bytes left out at the start of each key (default 0)
---@param reverse? boolean from the last row to the first (default false)
---@param limit? integer   at most so many rows (default: all)
---@param offset? integer  rows left out before the first one (default 0)
---@param protocol? 2|3    of scores (default 2)
---@return any view
function handle:reply(from, to, what, kind, known, skip, reverse, limit, offset, protocol) end

---The rows of a range as one string: keys, values or both, each with its length in front, u32be.
---@param from string    first key, inclusive
---@param to string      end, exclusive
---@param what string    as in `collect`
---@param skip integer   bytes left out at the start of each key
---@param most integer   bytes of the string, at most
---@param head string    what it begins with, which does not count
---@return string? packed  nothing: it would be longer
function handle:pack(from, to, what, skip, most, head) end

---Counts the rows of a range by iterating over them.
---@param from string     first key, inclusive
---@param to? string      end, exclusive (default: no end)
---@param limit? integer  stop counting at this number (default: no limit)
---@return integer
function handle:count(from, to, limit) end

---Returns a snapshot of the current rows, which later writes do not affect. It uses memory until the next flush, then
---disk space until it is closed or collected.
---@return lunode.snapshot? snapshot
---@return string? err, lunode.code? code  "EINVAL" in the middle of an entry; "EAGAIN" too many were taken while the flush was behind
function handle:snapshot() end

---Starts tracking which rows of a range are written or deleted, for copying a range while it changes.
---@param from string     first key, inclusive
---@param to string       end, exclusive
---@param limit? integer  memory limit for the tracked changes, in bytes (default 16 MiB)
---@return lunode.tracker? tracker
---@return string? err, lunode.code? code  "EINVAL" in the middle of an entry
function handle:track(from, to, limit) end

---A sum of hashes of the writes since the first call, which returns 0. Two stores that get the same writes, in any order, advance it by the same amount. Writes that were rolled back do not count. It is not stored.
---@return integer
function handle:digest() end

---From now on each row that is read or written remembers this number, until there is another one: for who deletes what was not used for long.
---@param mark integer  up to 2^32 - 1; 0: no more, and all is forgotten
---@param small? boolean  a new table of marks takes 256 KB instead of 8 MB, so more rows share one; it grows at the first call without this
---@return true? ok
---@return string? err, lunode.code? code
function handle:mark_use(mark, small) end

---The number that a row remembers. Rows may share it: they seem to be used when one of them is.
---@param key string
---@return integer mark  0: it was not used since
function handle:last_use(key) end

---The users' keys of one kind, for the hot paths: each key's row is the one that `slot.row(kind, key)` gives, and its value begins with
---a head of one byte, so that neither has to be made in Lua.
---@param kind string  as of `slot.row`
---@return lunode.rows
function handle:rows(kind) end

---The rows of numbered elements, for the hot paths: each is `prefix index:u64be`, put together without a string of Lua's.
---@return lunode.elements
function handle:elements() end

---The elements of long lists under a prefix, by number: as `elements`, but many in a row.
---@return lunode.chunks
function handle:chunks() end

---The rows of members, for the hot paths: each is `prefix hash:u32be member`, with hash = XXH32(member, 0), put together without a
---string of Lua's.
---@return lunode.members
function handle:members() end

---Puts the rows of one prefix under another, too, which has none. Prefixes have a byte other than FF. Raises where a row cannot be read
---or written.
---@param from string  a prefix
---@param to string    a prefix
function handle:copy(from, to) end

---What comes of several sets, which are rows `prefix hash:u32be member`. Raises where a row cannot be read or written.
---@param how "union"|"intersection"|"difference"  the last one: what the first set has, and no other
---@param sets any[]  a flat list: a prefix, and how many rows there are, about. The first one of an intersection or a difference is walked over, so it
---  had better be the smallest. A small set or sorted set (lunode.packed) is given as its row's value, and false
---@param into? string|false  a prefix that has no rows: there the result is put, each row without a value; false: it is only counted
---@param limit? integer  of members (default: none)
---@return any result  how many; without `into`, a reply, as a view (see `reply`), in the order of the hashes
function handle:combine(how, sets, into, limit) end

---What lies in a shape of a set whose rows are `prefix score member` (lunode.score). Raises where a row cannot be read.
---@param prefix string  of 32 bytes at most
---@param shape lunode.geo_shape
---@param most? integer  as soon as there are so many
---@return any[] found   as geo_shape:find has it
function handle:places(prefix, shape, most) end

---Members with scores in memory, none yet: on their way into a sorted set, or into a reply.
---@return lunode.scored
function handle:scored() end

---Returns the amount of data that is waiting for `commit` or a flush.
---@return integer count  writes in memory only
function handle:pending() end

---Writes all pending changes as one atomic batch and waits for it; with `sync`, until it and all earlier batches are on
---disk. After a failure the writes stay pending and every later write fails the same way, so close and reopen the
---store. Only after a full disk does a later commit retry.
---@param sync? boolean
---@return boolean? ok
---@return string? err, lunode.code? code  "EINVAL" in the middle of a log's entry: `advance` first
function handle:commit(sync) end

---Assigns all writes so far to the log entries up to the index. Only whole entries reach the disk. Raises an error if
---the index is not greater than the previous one.
---@param index integer
---@return boolean? ok
---@return string? err, lunode.code? code  the error of a failed flush
function handle:advance(index) end

---Returns the index of the last `advance`. After `open`, it is the index on disk, after which the log is replayed; 0 if
---there is none.
---@return integer index
function handle:applied() end

---Reports backpressure. Writes are always accepted, because logged entries must be applied; the caller should stop
---proposing until `on_room`.
---@return boolean room
---@return string? err, lunode.code? code  "EAGAIN": the flush is behind; "ENOSPC": the disk is full, and the flush
---  retries automatically; any other code is a permanent failure
function handle:room() end

---Flushes all writes so far to disk, then calls fn. The loop stays alive until then.
---@param fn? fun(err?: string, code?: lunode.code, index: integer)  called once; with "ECANCELED" if the store was
---  closed first
---@return boolean? ok
---@return string? err, lunode.code? code  and fn is not called
function handle:flush(fn) end

---@class lunode.store_stats
---@field pending integer        rows and ranges in memory only
---@field pending_bytes integer  of their keys and values
---@field overlay_bytes integer  of memory that they take
---@field frozen integer         overlays that are being flushed, or wait for it
---@field batches integer        flushed or committed since open
---@field applied integer        index of the last `advance`
---@field durable integer        index up to which all is on disk
---@field flushed_bytes integer  keys and values, since open
---@field flush_time number      seconds that the last flush took
---@field purged integer         rows that deleted ranges took out of the engine
---@field skipped integer        deleted rows in memory that scans have stepped over, since open
---@field visited integer        rows that scans have read one by one, deleted ones included
---@field cache_hits integer
---@field cache_misses integer
---@field cache_rows integer
---@field cache_bytes integer  of rows, of ranges that are read again, and of the pieces of replies made of them
---@field disk_bytes integer     about; the engine's own log is not counted
---@field engine string
---@field full boolean           it waits for disk space

---Counters of the store and of its engine.
---@return lunode.store_stats
function handle:stats() end

---Closes the store. What is neither flushed nor committed is dropped.
function handle:close() end

---Of an open store; once that is closed, its methods raise.
---@class lunode.packed
local packed = {}

---A member's score, a field's value; true for a member that has none.
---@param now integer  milliseconds since the epoch: a key whose time has come before is another's, here and below
---@param key any      a string or a view, as all words here
---@param name any
---@return boolean? there  false: there is no such key; nothing: it has no such row, here and below
---@return any value       nothing: there is no such member; of a view, perhaps a view
function packed:get(now, key, name) end

---@param now integer
---@param key any
---@return integer|false|nil count
function packed:count(now, key) end

---The entries of a range as the reply to a command: a view, as `handle:reply` makes one.
---@param now integer
---@param key any
---@param first? integer  from 0, negative from the end (default 0)
---@param last? integer   (default -1)
---@param what? "keys"|"values"|"both"|"scores" (default "keys") keys: members, fields, elements; "scores": members and scores
---@param reverse? boolean  from the end, where first and last count, too
---@param protocol? 2|3   of scores (default 2)
---@return any view
function packed:reply(now, key, first, last, what, reverse, protocol) end

---The name of one entry.
---@param now integer
---@param key any
---@param index integer   from 0, negative from the end
---@return boolean? there
---@return string? name   nothing: there are not so many
function packed:at(now, key, index) end

---The name that is so many behind the first one from a hash on, in the order of the hashes of names: XXH32, seed 0.
---@param now integer
---@param key any
---@param hash integer
---@param offset integer
---@return string|false|nil name  nothing, too: there are not so many
function packed:pick(now, key, hash, offset) end

---Where a name is.
---@param now integer
---@param key any
---@param name any
---@param from integer     the first entry that is looked at, from 0
---@return boolean? there
---@return integer? index  nothing: nowhere
function packed:find(now, key, name, from) end

---Where a range of a sorted set lies.
---@param now integer
---@param key any
---@param from string     a score (lunode.score) and perhaps a member
---@param to string
---@return integer|false|nil first  how many entries come before `from`
---@return integer? past  … before `to`
function packed:ranks(now, key, from, to) end

---Puts members of a set, fields and their values, or scores (lunode.score) and their members; makes the row where there is none.
---@param now integer
---@param key any
---@param ... any         words; or one list, whose first word is passed over
---@return integer? added    nothing, here and below: there is another's row, or it would be too large for this form; nothing has changed
---@return integer? changed
---@return boolean? created  there was no such key
function packed:put(now, key, ...) end

---Pushes a list's elements, one after the other.
---@param now integer
---@param key any
---@param first boolean   to the beginning
---@param ... any         words; or one list, whose first word is passed over
---@return integer? count
---@return boolean? created
function packed:push(now, key, first, ...) end

---Takes members or fields out. With the last one the row goes; of a key that expires that is left to others: nothing.
---@param now integer
---@param key any
---@param ... any         words; or one list, whose first word is passed over
---@return integer|false|nil removed
---@return integer? left
function packed:remove(now, key, ...) end

---Takes entries out, and puts elements of a list in their place. As `remove`.
---@param now integer
---@param key any
---@param index integer   of the first entry, from 0
---@param count integer   how many go
---@param ... any         words; or one list, whose first word is passed over
---@return integer|false|nil left
function packed:splice(now, key, index, count, ...) end

---To be called when a key's row may have become one of these: calls for the last key whose row was another's look at no row.
function packed:forget() end

---Takes the first entry out, or the last one. As `remove`.
---@param now integer
---@param key any
---@param last? boolean
---@param view? boolean   the name may be a view
---@return any name       false: there is no such key
---@return integer? left
---@return any value      as of `get`
function packed:pop(now, key, last, view) end

---All names in their order, each followed by its value or score if `values` is true.
---@param now integer
---@param key any
---@param values? boolean
---@return any[]|false? entries  false: there is no such key; nothing: it is no small collection of this type
function packed:entries(now, key, values) end

---All of a row's value as `handle:pack` gives rows: names, and where they have some, values.
---@param value string
---@param first integer   of its bytes: behind the head
---@return string? content  nothing: it is damaged
function packed:unpack(value, first) end

---The other way round.
---@param content string
---@param first? integer  of its bytes (default 1)
---@return string? value  without expiry; nothing: it is too large for this form, damaged, or a name is there twice
function packed:pack(content, first) end

---Of an open store; once that is closed, its methods raise. They raise, too, where a row cannot be read or written.
---@class lunode.rows
local rows = {}

---The value of a key behind its head, where that head is the expected one. Raises where the row cannot be read.
---@param key string
---@param head integer   0 to 255
---@param now? integer   milliseconds since the epoch: a value that expires has another head once that is past (default: never)
---@return string? text   nil: no such row, or another head
---@return string? value  the whole value of one with another head
function rows:get(key, head, now) end

---Stores a key's value, unless there is one whose head has certain bits. Raises where the row cannot be read or written.
---@param key string
---@param head integer    0 to 255
---@param text string
---@param unless? integer (default 0) bits: where the head there has one of them, nothing is written. With the bit
---  0x100, a text of more than 32 KiB is not written either, and 0x100 is returned; `put_list` and `expire` do likewise
---@return integer? head  of the value that was there; -1 where that was empty; nil: there was no row
function rows:put(key, head, text, unless) end

---`put` for each pair of a list, {key, text, key, text, …}, up to the first key whose value's head has one of the bits.
---@param list any  of strings, or a view of such a list
---@param first integer   the place of the first pair's key
---@param head integer    0 to 255
---@param unless? integer (default 0) bits
---@return integer next     the place of the key that it has ended at; past the last pair: all are written
---@return integer created  how many of them had no row
function rows:put_list(list, first, head, unless) end

---The values of keys behind their heads as the reply to a command: a view, as `handle:reply` makes one; null where there is no row.
---Raises as `get` does.
---@param list any  of strings, or a view of such a list
---@param head integer     0 to 255
---@param protocol? 2|3    of the nulls (default 2)
---@param now? integer     as `get` has it
---@return any view  nothing: one of the values has another head
function rows:reply(list, head, protocol, now) end

---Adds to the integer that a key's value spells behind its head; where there is no row, to 0. Raises as `put` does.
---@param key string
---@param head integer  0 to 255
---@param by integer
---@return integer? sum  nothing: the value has another head, spells no integer, or the sum is past 64 bits; it is as it was
---@return boolean? created
function rows:add(key, head, by) end

---Adds elements to the HyperLogLog (lunode.hll) behind the head of a key's value; where there is no row, to a new one. Raises as `put`
---does.
---@param list any      the key, and the elements: a list of strings, or a view of one
---@param head integer  0 to 255
---@return boolean? changed  nothing: the value has another head, is no HyperLogLog, or is damaged; it is as it was
---@return boolean created
function rows:hll_add(list, head) end

---The estimate of one, which is written into the value where it was not there.
---@param key any       a string or a view
---@param head integer  0 to 255
---@return integer? count  nothing: as `hll_add` has it; 0: there is no row
---@return boolean changed
function rows:hll_count(key, head) end

---When a key expires: its value says so, as kv.keys has it.
---@param key any         a string or a view
---@param now integer     milliseconds since the epoch
---@param unless integer  bits: where the head there has one of them, or the key's time has come before `now`, nothing is done
---@return boolean? found    false: there is no such key; nothing: it is left to others
---@return integer? expiry   milliseconds since the epoch; nil: never
function rows:expiry(key, now, unless) end

---Sets when a key expires, and what it holds. As `expiry`.
---@param key any
---@param now integer
---@param unless integer
---@param expiry? integer  nil: never
---@param text? any        a string or a view: the key is a string from now on, also where there was none
---@return boolean? found
---@return integer? before  when it expired before
---@return string? row      the key's, where it expires earlier now, did not expire before, or does no more
function rows:expire(key, now, unless, expiry, text) end

---Deletes a key. As `expire`.
---@param key any
---@param now integer
---@param unless integer
---@return boolean? done
---@return integer? expiry
function rows:remove(key, now, unless) end

---Of an open store; once that is closed, its methods raise. They raise, too, where a row cannot be read or written.
---@class lunode.elements
local elements = {}

---@param prefix string  at most 64 bytes
---@param index integer
---@return string? value  nothing: there is no such row
function elements:get(prefix, index) end

---@param prefix string
---@param index integer
---@param value any  a string or a view
function elements:put(prefix, index, value) end

---As `put`, of a row that is not there, which the caller has to know: else an older value may come back when it is deleted. One that is deleted
---before the store has flushed it leaves no trace.
---@param prefix string
---@param index integer
---@param value any  a string or a view
function elements:add(prefix, index, value) end

---As `get`, and deletes the row.
---@param prefix string
---@param index integer
---@param view? boolean
---@return any value  a string; with `view`, perhaps a view; nothing: there is no such row
function elements:take(prefix, index, view) end

---The values of rows that follow each other, as the reply to a command: a view, as `handle:reply` makes one.
---@param prefix string
---@param first integer  at least 0
---@param count integer
---@return any view  nothing: not all of them are there
function elements:reply(prefix, first, count) end

---Where a value is among rows that follow each other.
---@param prefix string
---@param first integer    the index that is looked at first
---@param count integer    so many are looked at
---@param value string
---@param limit integer    so many are found at most; 0: all
---@param reverse? boolean downwards from `first`
---@return integer[]? indices  in the order in which they were met; nothing: not all rows are there
function elements:find(prefix, first, count, value, limit, reverse) end

---Gives rows that follow each other other indices, in place of what is there. Where they were, values stay that are nobody's any more, unless some of
---these have come there.
---@param prefix string
---@param first integer
---@param count integer
---@param by integer  what is added to each index
---@return boolean moved  false: not all of them are there; and some may have moved
function elements:move(prefix, first, count, by) end

---`add` for each string of a list.
---@param prefix string
---@param index integer  the first one's
---@param list string[]
function elements:add_list(prefix, index, list) end

---`add` for each string of those that `pack` of the store has made one of.
---@param prefix string
---@param index integer   the first one's
---@param content string
---@param first? integer  where they begin (default 1)
---@return integer? count  nothing: it is damaged, or there is none; and some may have been added
function elements:unpack(prefix, index, content, first) end

---The values of rows that follow each other, up to the first one that is not there.
---@param prefix string
---@param first integer
---@param count integer
---@param reverse? boolean  downwards from `first`
---@return string[]
function elements:range(prefix, first, count, reverse) end

---Of an open store; once that is closed, its methods raise. They raise, too, where a row cannot be read or written, and return nothing where an element
---is missing. The elements of a list have numbers that follow each other. Those of a new one begin near 2^61; or near 2^60, where they have more than 64
---bytes on average.
---@class lunode.chunks
local chunks = {}

---@param prefix string  at most 64 bytes
---@param number integer
---@return string? element
function chunks:get(prefix, number) end

---Replaces an element.
---@param prefix string
---@param number integer
---@param element any  a string or a view
function chunks:put(prefix, number, element) end

---Adds elements at an end.
---@param prefix string
---@param number integer  the first one's
---@param down boolean    the next ones have lower numbers
---@param elements any    a string, a view, or a list
---@param skip? integer   so many of the list's first words are none (default 0)
function chunks:push(prefix, number, down, elements, skip) end

---Removes an element at an end.
---@param prefix string
---@param number integer
---@param view? boolean
---@return any element  a string; with `view`, perhaps a view
function chunks:take(prefix, number, view) end

---Deletes elements up to an end.
---@param prefix string
---@param first integer
---@param count integer
function chunks:delete(prefix, first, count) end

---@param prefix string
---@param first integer
---@param count integer
---@param reverse? boolean  downwards from `first`
---@return string[]? elements
function chunks:range(prefix, first, count, reverse) end

---The same as the reply to a command: a view, as `handle:reply` makes one.
---@param prefix string
---@param first integer
---@param count integer
---@param reverse? boolean
---@return any view
function chunks:reply(prefix, first, count, reverse) end

---Where a value is.
---@param prefix string
---@param first integer     the number that is looked at first
---@param count integer     so many are looked at
---@param value string
---@param limit integer     so many are found at most; 0: all
---@param reverse? boolean  downwards from `first`
---@return integer[]? numbers  in the order in which they were met
function chunks:find(prefix, first, count, value, limit, reverse) end

---Inserts an element; those of the shorter side move.
---@param prefix string
---@param first integer     of the list
---@param count integer
---@param position integer  from 0 up to the count
---@param element string
---@return integer? first  of the list from now on
function chunks:insert(prefix, first, count, position, element) end

---Removes elements. Those of the first half are closed up from the left, the others from the right.
---@param prefix string
---@param first integer        of the list
---@param count integer
---@param positions integer[]  in order
---@return integer? first  of the list from now on
function chunks:remove(prefix, first, count, positions) end

---Elements as one string, each with its length in front, as `pack` of the store makes one.
---@param prefix string
---@param first integer
---@param count integer
---@param most integer  bytes of it, without the head
---@param head string   what it begins with
---@return string? packed  nothing, too: it would be longer
function chunks:pack(prefix, first, count, most, head) end

---`push` for each string of those that `pack` has made one of.
---@param prefix string
---@param number integer  the first one's
---@param content string
---@param first? integer  where they begin (default 1)
---@return integer? count  nothing: it is damaged, or there is none; and some may have been added
function chunks:unpack(prefix, number, content, first) end

---Of an open store; once that is closed, its methods raise. They raise, too, where a row cannot be read or written.
---@class lunode.members
local members = {}

---@param prefix string
---@param member any  a string or a view
---@return string? value  nothing: there is no such member; of a view, perhaps a view
function members:get(prefix, member) end

---@param prefix string
---@param member any  a string or a view
---@return boolean exists
---@return integer hash
function members:has(prefix, member) end

---Stores a member's value, in place of the one that is there.
---@param prefix string
---@param member any  a string or a view
---@param value any  a string or a view
---@return boolean existed
---@return integer hash
function members:put(prefix, member, value) end

---As `put`, and gives the value that was there.
---@param prefix string
---@param member any  a string or a view
---@param value any  a string or a view
---@return string? old
---@return integer hash
function members:swap(prefix, member, value) end

---As `swap`, and keeps an index of the members by their values: the row `index value member` takes the place of the one with the old
---value. Values have 64 bytes at most.
---@param prefix string
---@param member any  a string or a view
---@param index string  a prefix, too
---@param value string
---@return string? old
---@return integer hash
function members:index(prefix, member, index, value) end

---Deletes a member that `index` has put, and its row of the index.
---@param prefix string
---@param member any  a string or a view
---@param index string  a prefix, too
---@return string? old  nil: there is no such member
---@return integer hash
function members:unindex(prefix, member, index) end

---As `unindex`, for who has met the row of the index: nobody looks whether it is there.
---@param prefix string
---@param entry string  what follows the index's prefix there: value and member
---@param index string
---@param value_bytes integer
---@return string member
---@return integer hash
function members:pop(prefix, entry, index, value_bytes) end

---Stores a member's value, unless it is there already.
---@param prefix string
---@param member any  a string or a view
---@param value any  a string or a view
---@return boolean added
---@return integer hash
function members:add(prefix, member, value) end

---@param prefix string
---@param member any  a string or a view
---@param known? boolean  the caller has met it: nobody looks whether it is there
---@return boolean existed
---@return integer hash
function members:delete(prefix, member, known) end

---Deletes the members that rows of an index name, and these rows, as they follow each other: see `index`.
---@param prefix string
---@param index string         a prefix, too: that of the range
---@param from string          first key of the index, inclusive
---@param to string            end, exclusive
---@param value_bytes integer  of a value in the index: 64 at most
---@param limit? integer       so many at most (default: all)
---@param offset? integer      rows left out before the first one (default 0)
---@param reverse? boolean     from the last row to the first (default false)
---@return integer count
---@return string? lowest, string? highest  what followed the index's prefix in the first row and in the last one
function members:cut(prefix, index, from, to, value_bytes, limit, offset, reverse) end

---Puts members, and perhaps values, that `pack` of the store has made one string of, under a prefix that has no rows.
---@param prefix string
---@param content string
---@param first? integer   where they begin (default 1)
---@param paired? boolean  each member is followed by its value
---@return integer? count  nothing: it is damaged, there is none, or one is there twice; and some may have been put
function members:unpack(prefix, content, first, paired) end

---Of an open store; once that is closed, its methods raise, but `close`. They raise, too, where a row cannot be read or written.
---@class lunode.scored
local scored = {}

---Adds what comes of several sets, as `combine` of the store; a row's value is the member's score, if it has 8 bytes; else that is 1.
---@param how "union"|"intersection"|"difference"  the last one: with the first set's scores
---@param sets any[]  a flat list: a prefix, how many rows there are, about, and the weight, with which scores are multiplied
---@param aggregate? "sum"|"min"|"max"  what becomes of several scores, in the order of the sets (default "sum")
function scored:combine(how, sets, aggregate) end

---Adds the members of rows whose keys are a score and a member, behind so many bytes.
---@param from string      first key, inclusive
---@param to string        end, exclusive
---@param skip integer     bytes
---@param limit? integer   at most so many rows (default: all)
---@param offset? integer  rows left out before the first one (default 0)
---@param reverse? boolean from the last row to the first (default false)
function scored:collect(from, to, skip, limit, offset, reverse) end

---Adds the members of a string: each `length:u32be member 8:u32be score`, where the score is as lunode.score has it.
---@param content string
---@param first? integer  where they begin (default 1)
---@return boolean ok  false: there is none, it is damaged, or a member is there twice. Then who knows what was added
function scored:unpack(content, first) end

---The members in their present order, as `unpack` takes them; or without their scores.
---@param scores? boolean
---@return string content
function scored:pack(scores) end

---@return integer
function scored:count() end

---Members in the order of their scores, and where these are the same, in their own; as the reply to a command: a view, as `reply` of the store
---makes one.
---@param scores? boolean  members and scores
---@param protocol? 2|3    (default 2)
---@return any view
function scored:reply(scores, protocol) end

---Puts the rows of a sorted set, of which there are none: `members hash:u32be member` with the score, `scores score member` without a value, and for
---those whose hash ends with a byte 0, `nodes score member` with the number of members from this one to the next of those, u32be.
---@param members string  a prefix
---@param scores string   a prefix
---@param nodes string    a prefix
---@return integer count  of the last ones
function scored:put(members, scores, nodes) end

---Forgets all of them, and gives their memory back.
function scored:close() end

---@class lunode.snapshot
local snapshot = {}

---As `get` of the store. "ESTALE" where a full disk has taken the snapshot.
---@param key string
---@return string? value
---@return string? err, lunode.code? code
function snapshot:get(key) end

---As `scan` of the store.
---@param from string  first key, inclusive
---@param to? string   end, exclusive (default: no end)
---@param options? {reverse?: boolean}
---@return fun(): string?, string?
function snapshot:scan(from, to, options) end

---Returns the log index of the snapshot.
---@return integer index
function snapshot:applied() end

---Closes the snapshot, and ends its scans.
function snapshot:close() end

---@class lunode.tracker
local tracker = {}

---The next change that was not told yet; nil alone: there is none for now. Who deletes the ranges and copies each row as it is when it is
---told, in this order, has the same rows by then.
---@return string? key       its row was written or deleted; or, with `to`, all rows from here on were
---@return string? to_or_err  their end, exclusive
---@return lunode.code? code  "EINVAL" in the middle of an entry; "ENOBUFS" there were more changes than the limit takes: track anew; "EBADF"
---  the store is closed
function tracker:next() end

---@return integer count  about how many rows `next` has to tell of
function tracker:count() end

---Closes the tracker; it goes with its store, too.
function tracker:close() end

-- ---------------------------------------------------------------- lunode.log

---The write-ahead log. Entries have consecutive indexes from 1, and each has a term, a small type and a payload. They
---are stored in segment files in one directory, together with a hard state (a term and a vote). Changes are buffered
---and written once per loop iteration; everything that a completed `sync` covers survives a power loss. After a crash,
---the log reflects some prefix of the calls.
---@class lunode.log
local log = {}

---@class lunode.log_options
---@field create? boolean  create the directory if it does not exist (default true)
---@field segment_size? integer  bytes, 4 KiB … 1 GiB (default 32 MiB)
---@field memory? integer  bytes of the newest entries that are cached in memory (default 1 MiB)

---Opens the log in a directory. Only one process at a time can have it open. A torn tail is truncated; any other
---corruption fails without changing the files.
---@param dir string
---@param options? lunode.log_options
---@return lunode.log_handle? log
---@return string? err, lunode.code? code  "ELOCKED"; "ECORRUPT", with segment and offset; "EVERSION" made by a newer lunode; "EINVAL" segment_size; "ENOSPC", "EACCES", …
function log.open(dir, options) end

---@class lunode.log_report
---@field ok boolean  no corruption was found
---@field torn boolean  the log ends with an unfinished write, which opening truncates
---@field segments integer
---@field records integer  entries, truncations and states
---@field entries integer
---@field bytes integer
---@field first integer    index of the first entry of the log
---@field last integer     index of the last
---@field state_term integer
---@field damages lunode.log_finding[]

---@class lunode.log_finding
---@field kind "segment"|"entry"|"state"|"truncate suffix"|"truncate prefix"|"reset"|"close"|"torn"|"unused"|"damage"
---@field segment integer   number of the segment: the file's name, in hexadecimal
---@field offset integer    in the segment
---@field what? string  a description, for data that is not a record
---@field index? integer  this and the following fields describe a record
---@field term? integer
---@field type? integer  types above 127 are internal
---@field payload? string

---Reads every record of a log without changing it; another process may have it open. Calls `fn` with each finding, in
---order. An error raised by `fn` ends the check.
---@param dir string
---@param fn? fun(finding: lunode.log_finding)
---@return lunode.log_report? report
---@return string? err, lunode.code? code  "ENOENT", "EACCES", "EVERSION", …
function log.check(dir, fn) end

---After a failed write or sync, every method except `close` fails with the same code. A full disk is not such a
---failure: a call that needs space fails with "ENOSPC", changes nothing, and works again once there is space.
---Truncations and hard states use reserved space.
---@class lunode.log_handle
local log_handle = {}

---Appends an entry.
---@param type integer  0 … 127, defined by the caller
---@param payload string  at most 1 GiB
---@param term? integer  at least the last entry's term, which is the default
---@return integer? index
---@return string? err, lunode.code? code  "ENOSPC", "EINVAL" (the term decreases), "EMSGSIZE", …
function log_handle:append(type, payload, term) end

---Ensures that an entry with this many bytes of payload can be appended next, for callers that execute an entry before
---they log it.
---@param bytes integer
---@param wait? boolean  wait for a segment that the log's thread is still creating (default true)
---@return boolean? ok
---@return string? err, lunode.code? code  as for `append`; without `wait`, "EAGAIN" means retry shortly
function log_handle:room(bytes, wait) end

---Returns the index of the first entry, or `last() + 1` if the log is empty.
---@return integer index
function log_handle:first() end

---Index of the last entry.
---@return integer index
function log_handle:last() end

---Returns the index up to which the current log is on disk.
---@return integer index
function log_handle:synced() end

---The term of an entry, or of the one before the first.
---@param index integer
---@return integer? term
---@return string? err, lunode.code? code  "ERANGE"
function log_handle:term(index) end

---Drops the entry `index` and all later ones. Does nothing if there is no such entry.
---@param index integer  not before the first: "EINVAL"
---@return boolean? ok
---@return string? err, lunode.code? code
function log_handle:truncate_suffix(index) end

---Drops the entries up to and including `index`. If the log has no entry with that index and term, all entries are
---dropped, and the next one follows `index`.
---@param index integer
---@param term? integer  (default: that of the log's own entry; needed past the end)
---@return boolean? ok
---@return string? err, lunode.code? code
function log_handle:truncate_prefix(index, term) end

---Returns the hard state, or 0 and nothing if none was set.
---@return integer term, string? vote
function log_handle:state() end

---Sets the hard state. It is durable with the next sync, and in order: if an entry that is appended later is durable, this is, too.
---@param term integer
---@param vote? string  at most 128 bytes, defined by the caller (default: none)
---@return boolean? ok
---@return string? err, lunode.code? code
function log_handle:set_state(term, vote) end

---Writes the buffered changes. Otherwise they are written at the end of the loop iteration, in no defined order with
---the output of connections, so flush in a `before_sleep` hook if a reply depends on an entry. Written data survives a
---process crash, but not a power loss.
---@return boolean? ok
---@return string? err, lunode.code? code
function log_handle:flush() end

---Calls `fn` once all changes so far are on disk, or with `err` if the log has failed; never within this call.
---Callbacks run in the order of the calls. One disk sync serves all requests made during the previous sync (group
---commit).
---@param fn fun(err: string?, code: lunode.code?, index: integer)  index: as `synced` says
---@return boolean? ok
---@return string? err, lunode.code? code  then `fn` is not called
function log_handle:sync(fn) end

---@class lunode.log_entry
---@field index integer
---@field term integer
---@field type integer
---@field payload string

---Returns entries in order: as many as fit into `max_bytes` of payload, and at least one if there is any.
---@param from integer
---@param to? integer  inclusive (default: the end)
---@param max_bytes? integer  (default 1 MiB)
---@return lunode.log_entry[]? entries
---@return string? err, lunode.code? code  "ERANGE" `from` was dropped; "ECORRUPT", "EIO"
function log_handle:read(from, to, max_bytes) end

---Iterates over the entries in order: `for index, payload, type, term in log:entries(from, to) do`. Raises an error if
---an entry cannot be read or the log was closed.
---@param from? integer  (default: the first)
---@param to? integer  inclusive (default: the end of the log at the time it is reached)
---@return fun(): integer?, string?, integer?, integer?
function log_handle:entries(from, to) end

---Returns counters since the log was opened, and its size on disk. `waits` counts the appends that waited for a new
---segment; `full` is true if there is no space for another segment.
---@return {segments: integer, disk_bytes: integer, appends: integer, writes: integer, written_bytes: integer, syncs: integer, synced_bytes: integer, last_sync_seconds: number, unwritten_bytes: integer, unsynced_bytes: integer, waits: integer, full: boolean}
function log_handle:stats() end

---Writes and syncs everything, blocking until that is done, and closes the log. Callbacks of pending syncs are still
---called.
---@return boolean? ok
---@return string? err, lunode.code? code
function log_handle:close() end

-- ---------------------------------------------------------------- lunode.script

---Scripts of Lua 5.1, as clients of the key-value node send them, in a sandbox: their commands are functions here. What a script does follows from
---its text, its arguments, the replies to its commands and the seed.
---@class lunode.script
local script = {}

---@class lunode.script_options
---@field names lunode.resp.names  the commands that come short: see `short`
---@field short fun(value: any, ...: any): any  runs one of them: the value of its name, its arguments as a short message has them; returns the reply
---@field long fun(name: string, args: string[], protocol: 0|2|3): any  runs any other command; with protocol 0 it returns 1 or 0, whether the command is permitted (redis.acl_check_cmd)
---@field failed fun(err: any): any  what one of these has raised, as the reply to the script; nil: the run ends as if `crowded`
---@field traceback fun(err: any): any  the message handler of their calls
---@field log fun(level: integer, text: string)  redis.log: 0 debug, 1 verbose, 2 notice, 3 warning

---A state of Lua 5.1, in which one script runs at a time.
---@param options lunode.script_options  all are needed
---@param is_7_4? boolean  scripts see Redis 7.4.0, and redis.acl_check_cmd asks `long` (default: 7.0.11, and it permits everything)
---@return lunode.script_state
function script.new(options, is_7_4) end

---@param text any   a string or a view
---@return string digits  40 in lower case
function script.sha1(text) end

---What EVAL and EVALSHA begin with.
---@param words any      a list, or a view of one
---@param hashed boolean
---@return string first  the first word, or the SHA1 of it
---@return integer? keys  the second, where it is an integer
---@return integer count  of all words
function script.head(words, hashed) end

---@class lunode.script_state
local script_state = {}

---Compiles a script.
---@param text string
---@param library? boolean  it registers functions, by redis.register_function
---@return integer? id
---@return string? err
function script_state:load(text, library) end

---@param id integer
function script_state:unload(id) end

---Runs one.
---@param words any         a list, or a view of one: its keys and arguments are in it
---@param id integer
---@param name string       for errors
---@param first integer     how many words come before the keys
---@param keys integer      how many keys there are
---@param protocol 2|3      of the reply
---@param seed integer      of math.random
---@param steps integer     that it may take: instructions, and what else takes as long
---@param plain boolean     commands may come by `short`
---@param call? string      of a library: the function that is called; "": the reply lists all, {name, description, flags} each
---@param brief? boolean    a reply that is a short string comes as a view, one that is an integer as that
---@param slice? integer    steps after which it pauses, with nil and "paused": `go_on` (default: never)
---@return any reply        lunode.resp.raw, or nil
---@return boolean|string ended  whether the reply is an error; without one, the bound it has come to: "steps", "memory", or "crowded", where it has to run
---   again in a new state, as too much is left of others
---@return integer? left    steps
function script_state:run(words, id, name, first, keys, protocol, seed, steps, plain, call, brief, slice) end

---The same in short, for one whose command came as a short message: with all of its commands plain, and a brief reply.
---@param words any      a view of a list: its name, how many keys there are, the keys, the arguments
---@param known table<string, integer>  ids by name
---@param protocol 2|3
---@param seed integer
---@param steps integer
---@param functions? boolean  they are functions of libraries
---@return any reply  as from `run`; nothing at all: it is not known, or the words are wrong, and nothing has run
---@return boolean|string ended
---@return integer? left
function script_state:run_known(words, known, protocol, seed, steps, functions) end

---How many commands the script that runs has called so far.
---@return integer
function script_state:calls() end

---The script that has paused goes on. Until it has ended, the state does nothing else, and `name` and `call` are kept.
---@param words string[]    as it was begun with
---@param kill? boolean     it ends instead, whatever it catches
---@return any reply        as from `run`
---@return boolean|string ended  also "killed", with an error as the reply
---@return integer? left
function script_state:go_on(words, kill) end

---The command that runs for a script takes so many steps beside its own.
---@param steps integer
function script_state:spend(steps) end

---@return integer bytes  that it takes
function script_state:memory() end

---Idempotent.
function script_state:close() end

-- ---------------------------------------------------------------- lunode.stream

---Ids and entries of the key-value node's streams: pure functions. An id is 16 bytes, two numbers u64be: milliseconds and a sequence.
---@class lunode.stream
local stream = {}

---@param id string
---@return string text  as clients have it: "1526919030474-55"
function stream.text(id) end

---@param words any        a list, or a view of one
---@param first? integer   of them (default 1)
---@return string? ids     in a row; nil: one is not written as two plain numbers below 2^63
function stream.read(words, first) end

---The first id at a time that is greater than another one.
---@param last string
---@param now integer      milliseconds since the epoch
---@return string? id      nil: there is none
function stream.next(last, now) end

---What XADD is sent in its usual form: a key, perhaps MAXLEN, "*", fields and values.
---@param words any         a list, or a view of one
---@return string? key      nil: it has another form
---@return string? fields   as a reply has them
---@return integer? most    entries that may stay
---@return boolean? approximate
function stream.added(words) end

---@param list string[]    an id, its fields as a reply has them, the next id, …
---@return string reply    of XRANGE
function stream.encode(list) end

-- ---------------------------------------------------------------- lunode.slot

---Where a user's key lives: pure functions, no door to the world.
---@class lunode.slot
local slot = {}

---Redis Cluster's slot of a key: CRC16 (XMODEM) of the key, or of its hash tag, modulo 16384.
---@param key string
---@return integer slot  0 … 16383
function slot.of(key) end

---The store's row of a key: `slot:u16be kind:u8 hash:u32be key`, with hash = XXH32(key, 0).
---@param kind string  one byte; or three: two that stand in place of the slot, from 0x4000 on, and one
---@param key string
---@return string
function slot.row(kind, key) end

-- ---------------------------------------------------------------- lunode.score

---Scores of sorted sets, as text, as numbers, and as 8 bytes that are in the order of the numbers: pure functions. There is one zero.
---@class lunode.score
local score = {}

---The double that a text spells, as C's strtod reads it, but all of the text and nothing before it.
---@param text string
---@return number? value  nil where it is something else, NaN, or past a double's range
function score.parse(text) end

---As strtod reads it: spaces may come before, a NUL ends it, nothing is 0, and what is past the range infinite.
---@param text string
---@return number? value  nil where it is something else, or NaN
function score.bound(text) end

---@param value number
---@return string bytes
function score.encode(value) end

---As `parse`, then `encode`.
---@param text any  a string or a view
---@return string? bytes
function score.read(text) end

---@param bytes string  that begin with a score
---@return number
function score.decode(bytes) end

---Parts strings that begin with a score.
---@param list string[]
---@return table  what follows the score of the first one, the score, what follows that of the second one …
function score.split(list) end

---Numbers that SORT sorts by, as Redis reads them.
---@param texts any[]  strings; false counts as 0
---@return number[]? numbers  nothing: one is none
function score.weights(texts) end

---A list in the order of numbers or strings; where these are the same, in that of its strings.
---@param list string[]
---@param weights any[]  numbers, or strings; false comes before all of those
---@param descending? boolean
---@return string[] ordered  another list
function score.order(list, weights, descending) end

-- ---------------------------------------------------------------- lunode.nearby

---Members of a set by their hashes, in memory, as far as they were read: for who chooses some at random. The space of hashes is cut
---into segments of some dozens of members, numbered from 0.
---@class lunode.nearby
local nearby = {}

---@param count integer  of the set's members: none of them is read yet
---@return lunode.nearby_members
function nearby.new(count) end

---@class lunode.nearby_members
local nearby_members = {}

---The set has so many members now: segments are joined where they have become few.
---@param count integer
---@return boolean fits  false: they have become so many that it is time for a new one
function nearby_members:fit(count) end

---@return integer
function nearby_members:bytes() end

---@param segment integer
---@return integer from   the first hash that lies in it
---@return integer? past  the first one behind it; nil: it is the last segment
function nearby_members:range(segment) end

---A segment has been read.
---@param segment integer
---@param rows string[]  all that lie in it, in their order: `hash:u32be member`
function nearby_members:read(segment, rows) end

---The member that is `offset` behind the first one from `hash` on.
---@param hash integer
---@param offset integer
---@param view? boolean  perhaps a view
---@return any member  nil: there are not so many, or
---@return integer? segment  … this one is to be read first
function nearby_members:find(hash, offset, view) end

---@return string[]? members  in the order of their hashes
---@return integer? segment   that is to be read first
function nearby_members:all() end

---A member has come. What lies in a segment that was not read is not noted.
---@param hash integer
---@param member any  a string or a view
function nearby_members:add(hash, member) end

---A member has gone.
---@param hash integer
---@param member any  a string or a view
function nearby_members:remove(hash, member) end

-- ---------------------------------------------------------------- lunode.ranks

---Where members of a large sorted set stand: some of them are nodes, each with its span, the number of members from it up to the next
---node. In memory only; a key is a score's bytes and a member. Changes raise where they do not add up.
---@class lunode.ranks
local ranks = {}

---@return lunode.ranks_nodes
function ranks.new() end

---@class lunode.ranks_nodes
local ranks_nodes = {}

---The nodes as the store has them.
---@param rows string[]  key, span:u32be, key …
function ranks_nodes:load(rows) end

---A member that is no node comes, goes or moves.
---@param command integer  who changes that, for `rollback`: what came before this command cannot be undone any more
---@param member any       a string or a view
---@param old string?      its score
---@param new string?
function ranks_nodes:move(command, member, old, new) end

---Adds to the span that `key` lies in; before all nodes, nothing is to be done.
---@param command integer
---@param key string
---@param by integer
function ranks_nodes:add(command, key, by) end

---@param command integer
---@param key string  of a new node
---@param span integer
function ranks_nodes:insert(command, key, span) end

---@param command integer
---@param key string  of a node
---@return integer span
function ranks_nodes:remove(command, key) end

---Undoes what this command has changed.
---@param command integer
function ranks_nodes:rollback(command) end

---The last node at or before `key`; nothing: there is none.
---@param key string
---@return string? node, integer before, integer span  before: the spans of all nodes before it, together
function ranks_nodes:at(key) end

---The node whose span has the member of this rank, counted from the first node; nothing: that is past them.
---@param rank integer
---@return string? node, integer before, integer span
function ranks_nodes:with(rank) end

---The spans of all nodes.
---@return integer
function ranks_nodes:sum() end

---The nodes that have come or whose spans have changed since `load` or `saved`.
---@param prefix string   what their rows begin with
---@return string[] rows  row, span:u32be, row …
function ranks_nodes:unsaved(prefix) end

---Puts the rows that `unsaved` lists into a store. They stay unsaved.
---@param members lunode.members  of the store
---@param prefix string
function ranks_nodes:write(members, prefix) end

---The number of members before a key: the spans before its node, and the rows from there on.
---@param members lunode.members  of the store
---@param prefix string  of the rows that are in the order of the keys
---@param count integer  members of the set
---@param key any        a string or a view
---@param member? any    what follows `key`, if that is only a score
---@return integer
function ranks_nodes:rank(members, prefix, count, key, member) end

---They are in the store.
function ranks_nodes:saved() end

-- ---------------------------------------------------------------- lunode.bits

---Bits in strings: pure functions. Bit 0 is the highest one of the first byte.
---@class lunode.bits
local bits = {}

---How many of the bits are set.
---@param text string
---@param first integer
---@param last integer  included; before `first`: none
---@return integer
function bits.count(text, first, last) end

---The first of the bits that is so.
---@param text string
---@param bit 0|1
---@param first integer
---@param last integer  included; before `first`: none
---@return integer? at  nil where there is none
function bits.find(text, bit, first, last) end

---Combines strings bit by bit. All count as followed by zeros, up to the length of the longest one.
---@param op "and"|"or"|"xor"
---@param text string
---@param ... string
---@return string
function bits.combine(op, text, ...) end

---The string with all bits turned over.
---@param text string
---@return string
function bits.invert(text) end

---The string with a piece of it replaced, or behind its end; zeros fill what is between.
---@param text string
---@param at integer  bytes before the piece, at most 1 GiB
---@param piece string
---@return string
function bits.write(text, at, piece) end

-- ---------------------------------------------------------------- lunode.geo

---Places on Earth as scores of sorted sets, as Redis has them. Degrees and metres.
---@class lunode.geo
local geo = {}

---Raises where that is not on the map: up to 180 and 85.05112878 degrees.
---@param longitude number
---@param latitude number
---@return integer score
function geo.encode(longitude, latitude) end

---@param score number  any; what is no place becomes one
---@return number longitude
---@return number latitude
function geo.decode(score) end

---The geohash, as geohash.org writes it.
---@param score number
---@return string  11 characters
function geo.hash(score) end

---@param a number  a score, as b
---@param b number
---@param exact? boolean  the same to the last digit on each machine; takes some microseconds more
---@return number metres
function geo.distance(a, b, exact) end

---A circle or a box, to search in.
---@param longitude number  of its center, as latitude; raises as `encode` does
---@param latitude number
---@param exact boolean     of distances: see `distance`
---@param width number      of a circle the radius
---@param height? number    nil: it is a circle
---@return lunode.geo_shape
function geo.shape(longitude, latitude, exact, width, height) end

---What `find` has found, the nearest one first; what is as far away stays in its order.
---@param found any[]
---@param farthest boolean?  first
---@return any[]
function geo.sort(found, farthest) end

---@class lunode.geo_shape
local geo_shape = {}

---What lies in the shape of a small set: a member, its score and its distance each.
---@param content string  of pieces, each with its length in front, u32be: members, and behind each its score (lunode.score)
---@param most? integer   as soon as there are so many
---@return any[] found
function geo_shape:find(content, most) end

-- ---------------------------------------------------------------- lunode.hll

---HyperLogLogs as Redis keeps them in strings: about how many different elements a set has. One lies in a string from a position on; what
---is before that stays as it is. All raise where there is none: see `test`.
---@class lunode.hll
local hll = {}

---Whether there is one, as far as its head and its length tell: its registers may still be damaged.
---@param text string
---@param at integer
---@return boolean
function hll.test(text, at) end

---Adds elements.
---@param text string
---@param at integer
---@param elements any  a list of strings, or a view of one
---@param first integer  the place in it from which on they are added
---@return string? changed  nil: they change nothing
---@return boolean damaged  its registers cannot be read: not all elements were added
function hll.add(text, at, elements, first) end

---The estimate that it has from the last time that it was asked for.
---@param text string
---@param at integer
---@return integer? count  nil: it has changed since
function hll.cached(text, at) end

---The same with this as its estimate.
---@param text string
---@param at integer
---@param count integer
---@return string
function hll.cache(text, at, count) end

---Registers of no element.
---@return lunode.hll_registers
function hll.registers() end

---@class lunode.hll_registers
local hll_registers = {}

---Takes up the elements of one.
---@param text string
---@param at integer
---@return boolean done  false: it is damaged
function hll_registers:merge(text, at) end

---How many different elements all of them have, about.
---@return integer
function hll_registers:estimate() end

---Adds the elements to one.
---@param text string
---@param at integer
---@param dense boolean?  it becomes dense in any case
---@return string? changed  nil: it is damaged
function hll_registers:write(text, at, dense) end

-- ---------------------------------------------------------------- lunode.lcs

---The longest common subsequence of two strings: a pure function.
---@class lunode.lcs
local lcs = {}

---Finds the subsequence that Redis's LCS finds. It is made of runs: bytes that both strings have in a row. Takes a bit of memory for each
---pair of bytes, and as long as it takes to look at each pair. Raises where the strings are past 4 GiB, or there are more than 2^47 pairs.
---@param a string
---@param b string
---@return integer length
---@return integer[] runs  the last one first, each three numbers: where it begins in a, where in b, how long it is
function lcs.of(a, b) end

-- ---------------------------------------------------------------- lunode.hash

---Hashes of values, for seeds and traces. Not against people who want collisions.
---@class lunode.hash
local hash = {}

---XXH3 of the values, one folded into the other, so that their order, their number and their types count.
---@param seed integer
---@param ... string|number|boolean|nil
---@return integer  64 bits
function hash.of(seed, ...) end

-- ---------------------------------------------------------------- lunode.rdb_bytes

---The inner loops of the codec for Redis's RDB format. Internal: pure functions for lunode.redis.rdb.
---@class lunode.rdb_bytes
local rdb_bytes = {}

---Continues the CRC-64 of a dump.
---@param sum integer  0 at the start
---@param text string
---@param length? integer  how many bytes of `text` count (default: all)
---@return integer sum
function rdb_bytes.crc64(sum, text, length) end

---Decompresses LZF.
---@param text string
---@param size integer  the size of the result
---@return string?  nil if `text` is malformed or has another size
function rdb_bytes.decompress(text, size) end

---Appends RDB strings to a list. Stops early at a string that is compressed or incomplete.
---@param text string
---@param position integer
---@param count integer
---@param list (string|number)[]
---@param scored? boolean  whether a binary double follows each string
---@return integer position
---@return integer remaining  how many of the strings were not read
function rdb_bytes.read_strings(text, position, count, list, scored) end

---Encodes strings as RDB strings, and numbers as binary doubles.
---@param list (string|number)[]
---@return string
function rdb_bytes.write_strings(list) end

---The same for strings that `frame` has joined.
---@param content string
---@param scored? boolean  whether every second string is a score, as lunode.score encodes it
---@return string
function rdb_bytes.write_framed(content, scored) end

---Joins strings, each after its length as u32be.
---@param list string[]
---@return string
function rdb_bytes.frame(list) end

---Appends the elements of a listpack to a list. Integers become strings.
---@param text string
---@param list string[]
---@param limit integer  the maximum length of the list
---@return string[]? list  nil if the listpack is malformed or exceeds the limit
function rdb_bytes.read_listpack(text, list, limit) end

---Encodes entries as the listpack of a stream's node.
---@param rows string[]  ids in turn with their fields and values, which are an array in the Redis protocol
---@param short_trailers? boolean  use the variant of Redis 8.8 and Valkey 9.1, which differs for three element sizes
---@return string listpack
---@return boolean differs  whether the two variants differ for these entries
function rdb_bytes.write_stream_node(rows, short_trailers) end

-- ---------------------------------------------------------------- lunode.supervisor

---Tells systemd how far this process is, where it runs as a unit of Type=notify. `lunode kv` and services do so by themselves.
---@class lunode.supervisor
local supervisor = {}

---@param text string  lines as in sd_notify(3): "READY=1", "STATUS=loading"
---@return boolean? told  false: nothing has asked for it
---@return string? err, lunode.code? code
function supervisor.notify(text) end

-- ---------------------------------------------------------------- lunode.mac

---Message authentication codes: who knows a secret, without saying it. 
---@class lunode.mac
local mac = {}

---HMAC with SHA-256 (RFC 2104), by libsodium.
---@param secret string  of any length; at least 16 bytes that nobody can guess
---@param text string
---@return string  32 bytes
function mac.of(secret, text) end

---Whether two strings are the same, in a time that does not tell where they differ (but their lengths may show).
---@param a string
---@param b string
---@return boolean
function mac.equal(a, b) end

---SHA-256 of a text.
---@param text string
---@return string digits  64 of them, hexadecimal
function mac.sha256(text) end

-- ---------------------------------------------------------------- lunode.watchdog

---Ends Lua code that runs too long, at no cost while it does not. For those who run the code of others: simulators, prompts.
---@class lunode.watchdog
local watchdog = {}

---From now on each `call` has a budget of processor time, which is looked at four times in it. Starts are counted: the first one's
---budget holds until the last `stop`. Takes the signal SIGVTALRM.
---@param seconds number  0.001 … 1e6
function watchdog.start(seconds) end

---No budgets any more, once it was called as often as `start`.
function watchdog.stop() end

---Calls a function as xpcall does. Once its budget is spent, an error is raised at each further instruction until it has returned: no
---pcall and no coroutine can swallow that. What runs inside of one C function for ten budgets ends the process, with a line on stderr.
---@param what string  who is called: for that line
---@param handler fun(err: any): any
---@param fn function
---@param ... any
---@return boolean ok
---@return any ...  its results; else what the handler returned, or the reason's text
---@return "budget"|"cancelled"|nil reason  after a text: why it was ended
---@return string? traceback  where it was
function watchdog.call(what, handler, fn, ...) end

---Ends the innermost `call` from within, as a spent budget does. Does not return.
---@param value any  what `call` returns after false
function watchdog.cancel(value) end

---Whether the innermost `call` is being ended: then a handler of xpcall has to return at once.
---@return boolean
function watchdog.ending() end

---As coroutine.resume; budgets reach into the coroutine.
---@param thread thread
---@param ... any
---@return boolean ok
---@return any ...
function watchdog.resume(thread, ...) end

---As coroutine.wrap; budgets reach into the coroutine.
---@param fn function
---@return function
function watchdog.wrap(fn) end

---As coroutine.close; budgets reach into what it closes.
---@param thread thread
---@return boolean ok
---@return any? err
function watchdog.close(thread) end

-- ---------------------------------------------------------------- lunode.batch

---Commands packed into one string, the payload of a log entry, and read back: pure functions, no door to the world. The grammar is
---in core/codec/batch.h.
---@class lunode.batch
local batch = {}

---@class lunode.batch_builder
local builder = {}

---An empty batch.
---@return lunode.batch_builder
function batch.new() end

---Reads the command at `position` (default 1).
---@param bytes string
---@param position? integer
---@return integer? next     where the next command begins; nil alone at the end
---@return string name_or_err  the command's name, or what is wrong
---@return string|string[]|lunode.code? ...  its arguments; those of a command of more than 4096 words as one list. "EPROTO" where the bytes are malformed
function batch.next(bytes, position) end

---@class lunode.batch_run_options
---@field names lunode.resp.names  the commands that are short messages
---@field handler fun(value: any, a: any, b: any, c: any): any
---@field on_error fun(err: any): any  a message handler, as of xpcall
---@field ahead? lunode.rows  as the option of a connection
---@field value? any  what `handler` gets instead of the value of a command's name

---Calls `handler` with each command from `position` on, as a connection calls `on_short_message`, and encodes its
---results as replies. Stops after `limit` commands, 64 KiB of replies or an error, and before a command that `names`
---does not make a short message or that is malformed. Ends the views that exist.
---@param bytes string
---@param position integer
---@param limit integer
---@param protocol integer  2 or 3
---@param options lunode.batch_run_options
---@return integer next      where the next command begins
---@return integer count     commands that were called
---@return string replies
---@return boolean failed    the last of them has raised, and has no reply
---@return any err           what `on_error` has returned then
function batch.run(bytes, position, limit, protocol, options) end

---Adds a command.
---@param name string
---@param ... any  strings and views; a list of strings, or a view of one, for all that are in it; nil at the end: none
---@return integer bytes  of the batch
function builder:add(name, ...) end

---Adds a command whose arguments are a list.
---@param name string
---@param args string[]
---@return integer bytes  of the batch
function builder:add_list(name, args) end

---Takes the command back that was added last.
function builder:undo() end

---@return integer
function builder:bytes() end

---How many it holds.
---@return integer
function builder:commands() end

---The batch as a string behind `head` (default ""); it is empty then.
---@param head? string
---@return string
function builder:take(head) end

-- ---------------------------------------------------------------- lunode.budget

---Ends code that does not end by itself: for what people type. It cannot look into one long call of C's (`string.rep`), nor
---into the message handler of an `xpcall`.
---@class lunode.budget
local budget = {}

---From here on, code in the calling coroutine, and in those made in it, raises when the loop's turn has taken too long, or at Ctrl-C.
---Code that catches this and goes on is ended all the same. Instructions cost a few times as much.
function budget.arm() end

---Calls fn(…), armed for as long as that takes: for callbacks, which run in a coroutine that is not theirs. `fn` cannot wait.
---@param fn fun(...): ...
---@param ... any
---@return boolean ok, any ...  what fn returned; or false, and its error with the traceback
function budget.call(fn, ...) end

---From its next instruction on the coroutine raises, at each one, until it has unwound.
---@param thread thread
function budget.kill(thread) end

---What ends it, for the whole state.
---@param seconds? number  of a turn of the loop (default: no limit)
---@param interrupt? boolean  a SIGINT that waits to be delivered does, too (default false)
function budget.set(seconds, interrupt) end

-- ---------------------------------------------------------------- lunode.limit

---Calls functions that may do so much and no more, by a measure that is the same on every machine: for code that all members
---of a cluster run, and have to end alike.
---@class lunode.limit
local limit = {}

---Calls fn(…), in a coroutine of its own; it cannot wait. One long call of C's (a pattern that backtracks) counts as one instruction.
---Raises where the system has no memory.
---@param instructions integer  of Lua's, from 1000; what is above a multiple of 1000 may pass
---@param bytes integer  of the long strings that it makes, from 33554432; and of any single table or string
---@param fn fun(...): ...
---@param ... any
---@return boolean ok
---@return any ...  what fn returned; or its error, the traceback, and "instructions" or "bytes" where it has passed that limit
function limit.call(instructions, bytes, fn, ...) end

-- ---------------------------------------------------------------- lunode.probe

---Counts executed lines and samples call stacks, for `lunode test --coverage` and the prompt's `profile`. It sees the
---attached coroutines, those that they create afterwards, and all calls under limits.
---@class lunode.probe
local probe = {}

---Starts counting the lines of chunks that were loaded from files, and attaches the running coroutine.
function probe.start_coverage() end

---Stops counting.
---@return table<string, table<integer, integer>> hits  by the chunk's name without its "@", and by line
function probe.stop_coverage() end

---Starts sampling the stack by processor time. Uses SIGPROF. Raises if it is sampling already.
function probe.start_sampling() end

---Stops sampling. Returns nothing if it is not sampling.
---@return string samples  one per line, with tabs between its fields: the number of ticks, then the name, source and first line of each function, innermost first
---@return number tick  seconds
---@return integer dropped  ticks that are missing, because the samples had reached 32 MiB
function probe.stop_sampling() end

---Includes a coroutine in the counting or sampling that is in progress, unless it has a hook of debug.sethook.
---@param thread thread
function probe.attach(thread) end

-- ---------------------------------------------------------------- lunode.runner

---Runs Lua code in time slices, and calls functions under limits. A long call is suspended wherever it is, even in a
---comparator or a pattern match, so that the loop keeps running.
---@class lunode.runner
local runner = {}

---Creates a runner. A slice ends after 10 ms by the clock, or 2 million instructions.
---@param body fun()  runs from its start at each `resume` that continues no suspended call; it must not yield
---@param clock fun(): number  seconds, as loop.clock
---@return lunode.runner_object
function runner.new(body, clock) end

---Replaces find, match, gmatch, gsub and rep in a string library, and move in a table library, with functions whose
---steps count towards the limit of a call. Outside of such calls they are Lua's own.
---@param string_library table
---@param table_library? table
function runner.guard(string_library, table_library) end

---A body with its own C stack.
---@class lunode.runner_object
local runner_object = {}

---Runs the body for one slice. Raises what the body raises, and is closed then.
---@return boolean returned  false: a call is suspended
function runner_object:resume() end

---Sets the limits of the calls that follow.
---@param instructions integer  four steps of a guarded function count as one
---@param bytes integer  by which the memory of Lua may grow, after a garbage collection
---@param seconds number  of processor time, checked at the end of each slice
function runner_object:limit(instructions, bytes, seconds) end

---Calls fn(…) under the limits; it cannot wait. Only the body may do that.
---@param fn function
---@param ... any
---@return boolean ok
---@return any ...  what fn returned; or its error, the traceback of a string, and "instructions", "bytes" or "seconds" if it has exceeded that limit
function runner_object:call(fn, ...) end

---Measures the calls that follow by the real clock, including the time for which they are suspended. If `tallies[fn]`
---is a table, its elements 1 to 4 become the number of calls, the number of failed calls, their total seconds, and the
---seconds of the longest. A call has failed if it raises, exceeds a limit, or returns nil and a second value.
---@param tallies table<function, number[]|false>  may have an `__index`
---@param slow_seconds number
---@param on_slow fun(tally: number[], seconds: number, has_failed: boolean)  after a call that took at least that long
function runner_object:measure(tallies, slow_seconds, on_slow) end

---Whether the slice is over, so that the body should return.
---@return boolean
function runner_object:is_due() end

---Frees the stack. A suspended call is dropped without being unwound.
function runner_object:close() end

-- ---------------------------------------------------------------- lunode.edit

---The terminal, for prompts: lines edited with libedit while the loop goes on. In the binary only, and loaded by the first `require`.
---@class lunode.edit
local edit = {}

---What an editor wants next. "waits": more input, for `feed`. "line": it is complete; beside it, its text. "complete": Tab was pressed, so
---`answer`; beside it, the text and how many of its bytes lie before the cursor. "end": Ctrl-D on an empty line. "idle": no line is being edited,
---so `begin`.
---@alias lunode.editor.event "waits"|"line"|"complete"|"cancelled"|"end"|"idle"

---Opens the editor on the standard input and output. Until it is closed nothing is echoed but what it draws; Ctrl-C and Ctrl-Z
---are signals. After every end of the process but SIGKILL the terminal is as it was before.
---@return lunode.editor? editor
---@return string? err, lunode.code? code  "ENOTTY"; "EBUSY": there is one already
function edit.open() end

---Calls `fn(bytes)` with what arrives on the standard input, and `fn(nil, err)` once at its end. It keeps the loop alive.
---@param fn fun(bytes: string?, err: string?)
---@return lunode.watcher? watcher
---@return string? err, lunode.code? code
function edit.watch(fn) end

---Of the terminal on the standard output; 80 and 24 where it is none.
---@return integer columns, integer rows
function edit.size() end

---@param fd integer  0, 1 or 2
---@return boolean
function edit.is_terminal(fd) end

---Opens a file to read and to append to, with mode 0600 from its beginning; one that is there gets that mode.
---@param path string
---@return file*? file
---@return string? err, lunode.code? code  "EINVAL": it is no file
function edit.private_file(path) end

---@class lunode.editor
local editor = {}

---Begins a line.
---@param prompt string  bytes between two \1 take no room: colours
---@return lunode.editor.event event, string? text, integer? cursor
function editor:begin(prompt) end

---Gives it what was typed. What lies behind the end of the line is for the next one.
---@param bytes string
---@return lunode.editor.event event, string? text, integer? cursor
function editor:feed(bytes) end

---After "complete": inserts the text at the cursor, or beeps.
---@param text? string
---@return lunode.editor.event event, string? text, integer? cursor
function editor:answer(text) end

---Drops the line, as Ctrl-C does.
---@return lunode.editor.event event
function editor:cancel() end

---Takes the line off the screen, so that whole lines can be printed in its place.
function editor:hide() end

---Draws the line again.
function editor:show() end

---Tells that the terminal's size has changed (SIGWINCH).
function editor:resize() end

---Stops the process as Ctrl-Z does, and returns when it goes on (SIGCONT).
function editor:suspend() end

---Adds a line to those that the arrow keys bring back.
---@param line string
function editor:remember(line) end

---Gives the terminal back.
function editor:close() end

---@class lunode.watcher
local watcher = {}

---Reads no more for now.
function watcher:pause() end

---Reads again.
function watcher:resume() end

---Reads no more, and keeps the loop alive no longer.
function watcher:close() end

return {
  base64 = base64,
  batch = batch,
  bits = bits,
  budget = budget,
  decoder = decoder,
  edit = edit,
  geo = geo,
  gzip = gzip,
  hash = hash,
  hll = hll,
  lcs = lcs,
  limit = limit,
  log = log,
  loop = loop,
  mac = mac,
  file_io = file_io,
  http_parser = http_parser,
  probe = probe,
  program = program,
  rdb_bytes = rdb_bytes,
  json = json,
  msgpack = msgpack,
  nearby = nearby,
  ranks = ranks,
  resp = resp,
  runner = runner,
  score = score,
  stream = stream,
  script = script,
  slot = slot,
  store = store,
  supervisor = supervisor,
  tcp_client = tcp_client,
  tcp_server = tcp_server,
  udp = udp,
  watchdog = watchdog,
}
