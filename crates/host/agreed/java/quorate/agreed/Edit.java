package quorate.agreed;

import java.lang.instrument.Instrumentation;

/** The changes to the runtime. Each works without the others, and no two share a class. */
enum Edit {
  /** SHA1PRNG and DRBG hash the free heap into their seed. The random device supplies the rest. */
  SYSTEM_ENTROPY("sun.security.provider.SeedGenerator") {
    @Override
    void change(ClassFile file) {
      file.replaceBody("getSystemEntropy", "()[B", Randomness.class, "getSystemEntropy");
    }
  },

  /** The default SecureRandom has state, so one background draw would shift all later values. */
  NATIVE_PRNG("sun.security.provider.NativePRNG$RandomIO") {
    @Override
    void change(ClassFile file) {
      file.replaceBody("implNextBytes", "([B)V", Randomness.class, "fill");
    }
  },

  /** A new Random mixes a counter with the monotonic clock. Math.random and shuffle use one. */
  RANDOM("java.util.Random") {
    @Override
    Class<?>[] prepare(Instrumentation jvm) throws Exception {
      // This class would otherwise take a seed whenever threads first contend for a map.
      Class.forName("java.util.concurrent.ThreadLocalRandom");
      return super.prepare(jvm);
    }

    @Override
    void change(ClassFile file) {
      file.replaceBody("seedUniquifier", "()J", Randomness.class, "getZero");
      replaceClocks(file);
    }
  },

  /** SplittableRandom and Java 17's generators start from both clocks. */
  SPLITTABLE_RANDOM("jdk.internal.util.random.RandomSupport", "java.util.SplittableRandom") {
    @Override
    void change(ClassFile file) {
      replaceClocks(file);
    }
  },

  /** The values depend on the thread, and a pool gives a request to any of its threads. */
  THREAD_LOCAL_RANDOM("java.util.concurrent.ThreadLocalRandom") {
    @Override
    void change(ClassFile file) {
      String type = "()Ljava/util/concurrent/ThreadLocalRandom;";
      file.filterResult("current", type, Randomness.class, "forgetThreadSeed");
      file.replaceBody("nextSeed", "()J", Randomness.class, "advanceThreadSeed");
    }
  },

  /** Set.of and Map.of iterate by a salt from the monotonic clock. */
  SET_ORDER("java.util.ImmutableCollections") {
    @Override
    Class<?>[] prepare(Instrumentation jvm) throws Exception {
      if (System.getProperty("java.specification.version").equals("1.8")) {
        return new Class<?>[0];
      }
      // Java 9 and 10 lack this method. They must fail, because their lookups use the salt too.
      Object members = Class.class.getMethod("getNestMembers").invoke(super.prepare(jvm)[0]);
      return (Class<?>[]) members;
    }

    @Override
    void change(ClassFile file) {
      for (String field : new String[] {"SALT", "SALT32L", "REVERSE"}) {
        file.redirect("java/util/ImmutableCollections", field, SetOrder.class, field);
      }
    }
  },

  /** An enum's hash comes from the thread that first asks for it. */
  ENUM_ORDER("java.lang.Enum") {
    @Override
    Class<?>[] prepare(Instrumentation jvm) throws Exception {
      EnumOrder.exempt(jvm.getAllLoadedClasses());
      return super.prepare(jvm);
    }

    @Override
    void change(ClassFile file) {
      file.replaceBody("hashCode", "()I", EnumOrder.class, "hash");
    }
  },

  /** Reflection lists methods by memory address, and Jackson writes getters in that order. */
  METHOD_ORDER("jdk.internal.reflect.Reflection", "sun.reflect.Reflection") {
    @Override
    void change(ClassFile file) {
      String type = "(Ljava/lang/Class;[Ljava/lang/reflect/Method;)[Ljava/lang/reflect/Method;";
      file.filterResult("filterMethods", type, MethodOrder.class, "sort");
    }
  };

  /** These are the class's names in different versions of Java, with the newest first. */
  private final String[] names;

  Edit(String... names) {
    this.names = names;
  }

  abstract void change(ClassFile file);

  /** Returns the classes to change. It does not initialize them, because that would seed them. */
  Class<?>[] prepare(Instrumentation jvm) throws Exception {
    for (String name : names) {
      try {
        return new Class<?>[] {Class.forName(name, false, null)};
      } catch (ClassNotFoundException absent) {
        // An older runtime uses the next name.
      }
    }
    throw new ClassNotFoundException(names[0]);
  }

  static void replaceClocks(ClassFile file) {
    if (!file.redirect("java/lang/System", "nanoTime", Randomness.class, "drawSeed")) {
      throw new IllegalStateException("the seed does not come from System.nanoTime");
    }
    file.redirect("java/lang/System", "currentTimeMillis", Randomness.class, "getZero");
  }
}
