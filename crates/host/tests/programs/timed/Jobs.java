import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;

/** Has a delayed job, an expiring cache and a scheduler. */
public class Jobs {
  static final ScheduledExecutorService TIMERS = Executors.newScheduledThreadPool(1);
  static volatile long late, last, ticks, fills, until;
  static volatile byte[] garbage;

  static void finishJob() {
    late++;
    last = System.currentTimeMillis();
  }

  static void handle(HttpExchange exchange) throws IOException {
    garbage = new byte[400_000];
    String path = exchange.getRequestURI().getPath();
    if (path.equals("/later")) {
      TIMERS.schedule(Jobs::finishJob, 30, TimeUnit.MILLISECONDS);
    } else if (path.equals("/sleep")) {
      try {
        Thread.sleep(10);
      } catch (InterruptedException error) {
        throw new IOException(error);
      }
    } else if (path.equals("/cache") && System.nanoTime() > until) {
      until = System.nanoTime() + 250_000_000;
      fills++;
    }
    String text = late + " " + last + " " + ticks + " " + fills + " " + System.currentTimeMillis();
    exchange.sendResponseHeaders(200, text.length());
    exchange.getResponseBody().write(text.getBytes());
    exchange.close();
  }

  public static void main(String[] arguments) throws IOException {
    TIMERS.scheduleWithFixedDelay(() -> ticks++, 100, 100, TimeUnit.MILLISECONDS);
    var address = new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0]));
    HttpServer server = HttpServer.create(address, 0);
    server.createContext("/", Jobs::handle);
    server.start();
  }
}
