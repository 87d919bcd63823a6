import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.sql.DriverManager;
import java.sql.SQLException;

/** Stores and lists notes through JDBC. */
public class Notes {
  static String handle(HttpExchange http) throws IOException, SQLException {
    var env = System.getenv();
    var url = String.format(
        "jdbc:postgresql://%s:%s/%s", env.get("PGHOST"), env.get("PGPORT"), env.get("PGDATABASE"));
    try (var db = DriverManager.getConnection(url, env.get("PGUSER"), env.get("PGPASSWORD"))) {
      if (http.getRequestMethod().equals("POST")) {
        var insert = db.prepareStatement("INSERT INTO notes (text) VALUES (?)");
        insert.setString(1, new String(http.getRequestBody().readAllBytes()));
        insert.executeUpdate();
      }
      var rows = db.prepareStatement("SELECT text FROM notes ORDER BY id").executeQuery();
      var notes = new StringBuilder();
      while (rows.next()) notes.append(rows.getString(1)).append('\n');
      return notes.toString();
    }
  }

  public static void main(String[] args) throws IOException {
    var address = new InetSocketAddress("127.0.0.1", Integer.parseInt(args[0]));
    var server = HttpServer.create(address, 0);
    server.createContext("/notes", http -> {
      try (http) {
        try {
          var body = handle(http).getBytes();
          http.sendResponseHeaders(200, body.length);
          http.getResponseBody().write(body);
        } catch (SQLException error) {
          error.printStackTrace();
          http.sendResponseHeaders(500, -1);
        }
      }
    });
    server.start();
  }
}
