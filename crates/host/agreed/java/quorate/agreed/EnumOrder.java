package quorate.agreed;

import java.util.HashSet;
import java.util.Set;

/** Hashes enums by name, which fixes their order in hash tables. */
public final class EnumOrder {
  /** The agent fills this before the edit, so readers need no lock. */
  private static final Set<Class<?>> EXEMPT = new HashSet<>();

  private EnumOrder() {}

  /** An enum that is already loaded keeps its hash, because a table may already hold it. */
  static void exempt(Class<?>[] loaded) {
    for (Class<?> type : loaded) {
      if (type.getSuperclass() == Enum.class) {
        EXEMPT.add(type);
      }
    }
  }

  public static int hash(Object value) {
    Enum<?> constant = (Enum<?>) value;
    boolean isExempt = EXEMPT.contains(constant.getDeclaringClass());
    // Mocking libraries create constants without a name.
    if (isExempt || constant.name() == null) {
      return System.identityHashCode(constant);
    }
    return constant.name().hashCode();
  }
}
