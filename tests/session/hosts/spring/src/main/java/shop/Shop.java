package shop;

import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.Id;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.http.HttpStatus;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.ResponseStatus;
import org.springframework.web.bind.annotation.RestController;

/** Takes orders with JPA's default generator of IDs. The file `version` is part of every response. */
@SpringBootApplication
@RestController
public class Shop {
  @Entity(name = "orders")
  public static class Order {
    @Id @GeneratedValue public Long id;
    public String customer;
    public String note;
  }

  record Placed(long id, String version) {}

  private final EntityManager db;
  private final String version = Files.readString(Path.of("version"));

  Shop(EntityManager db) throws IOException {
    this.db = db;
  }

  @PostMapping("/orders")
  @ResponseStatus(HttpStatus.CREATED)
  @Transactional
  public Placed order(@RequestBody Order order) {
    db.createNativeQuery("UPDATE stock SET sold = sold + 1 WHERE id = 1").executeUpdate();
    db.persist(order);
    return new Placed(order.id, version);
  }

  public static void main(String[] arguments) {
    SpringApplication.run(Shop.class, arguments);
  }
}
