package quorate.agreed;

import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.Comparator;

/** Sorts a class's methods. It avoids lambdas, because linking one can use reflection. */
public final class MethodOrder implements Comparator<Method> {
  private MethodOrder() {}

  public static Method[] sort(Method[] methods) {
    Arrays.sort(methods, new MethodOrder());
    return methods;
  }

  @Override
  public int compare(Method one, Method other) {
    int order = one.getName().compareTo(other.getName());
    if (order == 0) {
      // A framework that takes the first match should get the method that the author wrote.
      order = Boolean.compare(one.isBridge(), other.isBridge());
    }
    return order != 0 ? order : describe(one).compareTo(describe(other));
  }

  private static String describe(Method method) {
    return Arrays.toString(method.getParameterTypes()) + method.getReturnType();
  }
}
