package quorate.agreed;

import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;

/** Writes and reads a class file's unsigned numbers, under the names of its specification. */
final class Bytes {
  private final ByteArrayOutputStream out = new ByteArrayOutputStream();

  static int readU2(ByteBuffer in) {
    return in.getChar();
  }

  static byte[] read(ByteBuffer in, int size) {
    byte[] bytes = new byte[size];
    in.get(bytes);
    return bytes;
  }

  Bytes u1(int value) {
    out.write(value);
    return this;
  }

  Bytes u2(int value) {
    if (value >>> 16 != 0) {
      throw new IllegalStateException(value + " does not fit into two bytes");
    }
    return u1(value >>> 8).u1(value);
  }

  Bytes u4(int value) {
    return u2(value >>> 16).u2(value & 0xffff);
  }

  Bytes add(byte[] bytes) {
    return add(bytes, 0, bytes.length);
  }

  Bytes add(byte[] bytes, int start, int end) {
    out.write(bytes, start, end - start);
    return this;
  }

  byte[] toArray() {
    return out.toByteArray();
  }
}
