import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.time.Instant;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;

/** Answers with the time and a token, after a timed wait. */
public class Server {
  /** Waits for a deadline on the wall clock. */
  static void pause() {
    LockSupport.parkNanos(1); // Uses up a permit, which would end the wait.
    long start = System.nanoTime();
    LockSupport.parkUntil(System.currentTimeMillis() + 50);
    if (System.nanoTime() - start < 40_000_000) {
      System.err.println("the wait ended early");
      System.exit(1);
    }
  }

  static String read(Socket socket) {
    try {
      return "read " + socket.getInputStream().read();
    } catch (IOException error) {
      return "closed";
    }
  }

  public static void main(String[] args) throws IOException {
    var address = new InetSocketAddress("127.0.0.1", Integer.parseInt(System.getenv("PORT")));
    var server = HttpServer.create(address, 0);
    server.createContext("/", http -> {
      var socket = new Socket(address.getAddress(), address.getPort());
      var reader = CompletableFuture.supplyAsync(() -> read(socket));
      pause();
      socket.close(); // Wakes the reader with a real-time signal.
      var body = (Instant.now() + " " + UUID.randomUUID() + " " + reader.join()).getBytes();
      http.sendResponseHeaders(200, body.length);
      http.getResponseBody().write(body);
      http.close();
    });
    server.start();
  }
}
