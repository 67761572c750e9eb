-- The Content-Type of a file, by the extension of its name. A file's contents are never inspected.

local M = {}

local UTF8 = "; charset=utf-8"

local TYPES = {
  css = "text/css" .. UTF8, csv = "text/csv" .. UTF8, htm = "text/html" .. UTF8, html = "text/html" .. UTF8,
  ics = "text/calendar" .. UTF8, js = "text/javascript" .. UTF8, md = "text/markdown" .. UTF8,
  mjs = "text/javascript" .. UTF8, txt = "text/plain" .. UTF8, vtt = "text/vtt" .. UTF8,

  atom = "application/atom+xml", gz = "application/gzip", json = "application/json", map = "application/json",
  pdf = "application/pdf", rss = "application/rss+xml", tar = "application/x-tar", wasm = "application/wasm",
  webmanifest = "application/manifest+json", xhtml = "application/xhtml+xml", xml = "application/xml",
  zip = "application/zip",

  avif = "image/avif", bmp = "image/bmp", gif = "image/gif", ico = "image/x-icon", jpeg = "image/jpeg",
  jpg = "image/jpeg", png = "image/png", svg = "image/svg+xml", webp = "image/webp",

  otf = "font/otf", ttf = "font/ttf", woff = "font/woff", woff2 = "font/woff2",

  flac = "audio/flac", m4a = "audio/mp4", mp3 = "audio/mpeg", ogg = "audio/ogg", wav = "audio/wav",
  mov = "video/quicktime", mp4 = "video/mp4", webm = "video/webm",
}

---@param path string
---@return string
function M.of(path)
  local extension = path:match "^.*%.(%w+)$" or ""
  return TYPES[extension:lower()] or "application/octet-stream"
end

return M
