# Answers with the time and a token, after a timed wait.
require "securerandom"
require "socket"

server, lock = TCPServer.new("127.0.0.1", ENV.fetch("PORT")), Mutex.new
loop do
  client = server.accept
  next client.close unless client.gets("\r\n\r\n")

  start = Process.clock_gettime(Process::CLOCK_MONOTONIC)
  lock.synchronize { ConditionVariable.new.wait(lock, 0.05) }
  abort "the wait ended early" if Process.clock_gettime(Process::CLOCK_MONOTONIC) - start < 0.04
  body = "#{Time.now.to_f} #{SecureRandom.hex}"
  client.write "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: #{body.size}\r\n\r\n#{body}"
  client.close
end
