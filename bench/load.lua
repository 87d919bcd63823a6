-- The wrk script of all benchmarks. It gives every request a new number of 16 digits, and prints a
-- summary as one line of JSON.
--
-- It reads its settings from the environment, because wrk passes arguments only to the threads:
--   LOAD_TARGETS    HOST:PORT,.. of the nodes; each thread connects to one of them
--   LOAD_METHOD     the method
--   LOAD_PATH       the request target, in which the number replaces {n}
--   LOAD_BODY_FILE  a file with the body, in which the number replaces {n}; it may be empty
--   LOAD_TYPE       the body's media type
--   LOAD_FIRST      the first number
--   LOAD_KEYS       how many numbers are used before the first repeats; 0 for no limit
--   LOAD_WRONG      the text that marks a response with status 200 as a failure; it may be empty
--   LOAD_READS      a path; if it is set, nine requests in ten are `current` reads of it
--   LOAD_REQUESTS   a file from `quorate bench --save-requests` for the same targets. If it is set,
--                   each saved request is sent once, and running out of them counts as a failure.

local targets = {}
for target in string.gmatch(os.getenv("LOAD_TARGETS"), "[^,]+") do
   targets[#targets + 1] = target
end
local threads = {}

function setup(thread)
   local host, port = string.match(targets[#threads % #targets + 1], "^(.*):(%d+)$")
   thread.addr = wrk.lookup(host, port)[1]
   thread:set("thread_index", #threads)
   thread:set("target_count", #targets)
   thread:set("host", host .. ":" .. port)
   threads[#threads + 1] = thread
end

-- Returns the requests in a file that are meant for this thread's target.
local function read_requests(path)
   local file, selected, position = assert(io.open(path, "rb")), {}, 0
   for length in function() return file:read("*l") end do
      local saved_request = file:read(tonumber(length))
      if position % target_count == thread_index then selected[#selected + 1] = saved_request end
      position = position + 1
   end
   file:close()
   return selected
end

-- Splits a template at each {n}.
local function split(template)
   local parts, from = {}, 1
   while true do
      local first, last = string.find(template, "{n}", from, true)
      parts[#parts + 1] = string.sub(template, from, (first or 0) - 1)
      if not first then return parts end
      from = last + 1
   end
end

function init(_)
   first = tonumber(os.getenv("LOAD_FIRST"))
   number, step = first + thread_index, target_count
   failures = 0
   local file = os.getenv("LOAD_REQUESTS")
   if file then
      requests, sent = read_requests(file), 0
      return
   end
   keys = tonumber(os.getenv("LOAD_KEYS"))
   local body_file = assert(io.open(os.getenv("LOAD_BODY_FILE"), "rb"))
   local method, body = os.getenv("LOAD_METHOD"), body_file:read("*a")
   body_file:close()
   local digits = string.rep("0", 16)
   local headers = "\r\nHost: " .. host
   if body ~= "" then
      local bytes = #table.concat(split(body), digits)
      headers = headers .. "\r\nContent-Type: " .. os.getenv("LOAD_TYPE")
         .. "\r\nContent-Length: " .. bytes
   end
   -- Requests differ only in their number, so the rest is built once.
   parts = split(method .. " " .. os.getenv("LOAD_PATH") .. " HTTP/1.1" .. headers
      .. "\r\n\r\n" .. body)
   local read_path = os.getenv("LOAD_READS")
   if read_path then
      sent = 0
      read_parts = split("GET " .. read_path .. " HTTP/1.1\r\nHost: " .. host
         .. "\r\nQuorate-Read: current\r\nIdempotency-Key: read-number-{n}\r\n\r\n")
   end
   failure_marker = os.getenv("LOAD_WRONG")
   if failure_marker ~= "" then
      response = function(status, _, response_body)
         if status == 200 and string.find(response_body, failure_marker, 1, true) then
            failures = failures + 1
         end
      end
   end
end

function request()
   if requests then
      sent = sent + 1
      if sent > #requests then
         failures = failures + 1
         wrk.thread:stop()
      end
      return requests[(sent - 1) % #requests + 1]
   end
   number = number + step
   if read_parts then
      sent = sent + 1
      if sent % 10 > 0 then return table.concat(read_parts, string.format("%.0f", number)) end
   end
   local key = keys > 0 and first + (number - first) % keys or number
   return table.concat(parts, string.format("%.0f", key))
end

function done(summary, latency, _)
   local errors, refused = summary.errors, 0
   for _, thread in ipairs(threads) do
      refused = refused + thread:get("failures")
   end
   local failed = errors.connect + errors.read + errors.write + errors.timeout
   io.write(string.format(
      '{"answers":%d,"seconds":%.6f,"refused":%d,"failed":%d,'
         .. '"p50_us":%d,"p90_us":%d,"p99_us":%d,"p999_us":%d,"max_us":%d}\n',
      summary.requests, summary.duration / 1e6, errors.status + refused, failed,
      latency:percentile(50), latency:percentile(90), latency:percentile(99),
      latency:percentile(99.9), latency.max))
end
