package quorate.agreed;

import java.io.DataInputStream;
import java.io.FileInputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.util.concurrent.ThreadLocalRandom;

/**
 * Gives the edited generators bytes from the random device, which the tracer answers.
 *
 * <p>Nothing is buffered, so each draw belongs to the current request. Without the tracer, the
 * bytes are real: instances then disagree, but repeat nothing.
 */
public final class Randomness {
  // The tracer has one stream for each size of draw. Unusual sizes keep a background thread's
  // seeds from shifting a request's tokens.
  private static final int SEED_BYTES = 27;
  private static final int THREAD_SEED_BYTES = 29;

  private static final int SHA1_BYTES = 20;

  /** ThreadLocalRandom's mixing function expects this step of SplitMix64. */
  private static final long GOLDEN_GAMMA = 0x9e3779b97f4a7c15L;

  private static final ThreadLocal<long[]> THREAD_SEED = new ThreadLocal<>();

  /** This is a stream, because an interrupted thread would close a channel. */
  private static final DataInputStream DEVICE = open();

  private Randomness() {}

  public static byte[] getSystemEntropy() {
    return new byte[SHA1_BYTES];
  }

  public static long getZero() {
    return 0;
  }

  public static long drawSeed() {
    return draw(SEED_BYTES);
  }

  public static void fill(Object generator, byte[] bytes) {
    read(bytes);
  }

  /** Java does not see where a request begins, so each call of current() starts a new sequence. */
  public static ThreadLocalRandom forgetThreadSeed(ThreadLocalRandom generator) {
    THREAD_SEED.set(null);
    return generator;
  }

  /** Only a sequence's first value reads the device, because each read stops in the tracer. */
  public static long advanceThreadSeed(Object generator) {
    long[] seed = THREAD_SEED.get();
    if (seed == null) {
      seed = new long[] {draw(THREAD_SEED_BYTES)};
      THREAD_SEED.set(seed);
    }
    seed[0] += GOLDEN_GAMMA;
    return seed[0];
  }

  private static long draw(int size) {
    byte[] bytes = new byte[size];
    read(bytes);
    return ByteBuffer.wrap(bytes).getLong();
  }

  private static void read(byte[] bytes) {
    try {
      DEVICE.readFully(bytes);
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
  }

  private static DataInputStream open() {
    try {
      return new DataInputStream(new FileInputStream("/dev/urandom"));
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
  }
}
