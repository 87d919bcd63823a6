import java.lang.reflect.Method;
import java.security.SecureRandom;
import java.time.Month;
import java.util.*;
import java.util.concurrent.*;

/**
 * Prints `name value` lines: two for each generator, and one for each name that ends in `-order`.
 * The argument, a small number, varies the free heap and the threads, which must not change them.
 * It compiles on Java 8, and omits what the runtime lacks.
 */
public class Draws {
  static byte[] ballast;

  public static void main(String[] arguments) throws Exception {
    int number = arguments.length == 0 ? 0 : Integer.parseInt(arguments[0]);
    ballast = new byte[(number + 1) << 24];
    for (int count = 0; count < number; count++) {
      callInThread(ThreadLocalRandom::current);
      new Object().hashCode();
    }
    printGenerators();
    printOrders();
  }

  static void printGenerators() throws Exception {
    draw("random", () -> new Random().nextLong());
    draw("random-in-thread", () -> callInThread(() -> new Random().nextLong()));
    draw("math-random", Math::random);
    draw("strict-math-random", StrictMath::random);
    draw("shuffle", () -> {
      List<String> letters = Arrays.asList(listLetters());
      Collections.shuffle(letters);
      return letters;
    });
    Callable<Long> threadLocal = () -> ThreadLocalRandom.current().nextLong();
    draw("thread-local", threadLocal);
    draw("thread-local-in-thread", () -> callInThread(threadLocal));
    Random kept = ThreadLocalRandom.current();
    draw("thread-local-kept", kept::nextLong);
    draw("thread-local-shared", () -> callInThread(kept::nextLong));
    draw("splittable", () -> new SplittableRandom().nextLong());
    draw("uuid", UUID::randomUUID);
    draw("secure-random", () -> new SecureRandom().nextLong());
    draw("strong", () -> SecureRandom.getInstanceStrong().nextLong());
    draw("sha1prng", () -> SecureRandom.getInstance("SHA1PRNG").nextLong());
    if (isAtLeast(9)) {
      draw("drbg", () -> SecureRandom.getInstance("DRBG").nextLong());
    }
    if (isAtLeast(17)) {
      Class<?> type = Class.forName("java.util.random.RandomGenerator");
      Method create = type.getMethod("getDefault");
      draw("random-generator", () -> type.getMethod("nextLong").invoke(create.invoke(null)));
    }
  }

  static void printOrders() throws Exception {
    print("enum-order", new HashSet<>(Arrays.asList(Month.values())));
    List<String> names = new ArrayList<>();
    for (Method method : Month.class.getDeclaredMethods()) {
      names.add(method.getName());
    }
    print("method-order", names);
    if (isAtLeast(11)) {
      Method setOf = Set.class.getMethod("of", Object[].class);
      print("set-order", setOf.invoke(null, (Object) listLetters()));
      print("pair-order", setOf.invoke(null, (Object) new String[] {"a", "b"}));
      Map<String, Integer> map = new TreeMap<>();
      for (String letter : listLetters()) {
        map.put(letter, map.size());
      }
      print("map-order", Map.class.getMethod("copyOf", Map.class).invoke(null, map));
    }
  }

  static void draw(String name, Callable<?> generator) throws Exception {
    print(name, generator.call());
    print(name, generator.call());
  }

  static void print(String name, Object value) {
    System.out.println(name + " " + value.toString().replace(" ", ""));
  }

  static <T> T callInThread(Callable<T> work) throws Exception {
    FutureTask<T> task = new FutureTask<>(work);
    new Thread(task).start();
    return task.get();
  }

  static String[] listLetters() {
    return "abcdefghijklmnopqrstuvwxyz".split("");
  }

  static boolean isAtLeast(int version) {
    return Double.parseDouble(System.getProperty("java.specification.version")) >= version;
  }
}
