package quorate.agreed;

/**
 * Replaces the salt of Set.of and Map.of. Only iterators read it, so existing sets stay valid, and
 * knowing it does not help a client to make keys collide.
 */
public final class SetOrder {
  public static final long SALT32L = 0;
  public static final boolean REVERSE = false;

  /** Older runtimes, such as Java 11, have only this field. */
  public static final int SALT = 0;

  private SetOrder() {}
}
