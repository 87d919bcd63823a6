package quorate.agreed;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;

/** A class's constants (JVM specification, 4.4). New ones come last, so that no index moves. */
final class ConstantPool {
  private static final int UTF8 = 1;
  private static final int LONG = 5;
  private static final int DOUBLE = 6;
  private static final int CLASS = 7;
  private static final int FIELD = 9;
  private static final int METHOD = 10;
  private static final int NAME_AND_TYPE = 12;

  /** The index is a tag, and the value is the size that follows it. Zero marks an unknown tag. */
  private static final int[] SIZES = {
    0, 2, 0, 4, 4, 8, 8, 2, 2, 4, 4, 4, 4, 0, 0, 3, 2, 4, 4, 2, 2
  };

  /** The format does not use index 0, or the index after a long or a double. */
  private static final byte[] UNUSED = {};

  private final List<byte[]> entries = new ArrayList<>();

  ConstantPool(ByteBuffer in) {
    int count = Bytes.readU2(in);
    entries.add(UNUSED);
    while (entries.size() < count) {
      int tag = in.get(in.position()) & 0xff;
      if (tag >= SIZES.length || SIZES[tag] == 0) {
        throw new IllegalStateException("a constant has the unknown tag " + tag);
      }
      int textSize = tag == UTF8 ? in.getChar(in.position() + 1) : 0;
      entries.add(Bytes.read(in, 1 + SIZES[tag] + textSize));
      if (tag == LONG || tag == DOUBLE) {
        entries.add(UNUSED);
      }
    }
  }

  String getText(int index) {
    byte[] entry = entries.get(index);
    return new String(entry, 3, entry.length - 3, StandardCharsets.UTF_8);
  }

  /** Returns the indexes of all references to a field or method. */
  List<Integer> findMembers(String owner, String name) {
    List<Integer> found = new ArrayList<>();
    for (int index = 1; index < entries.size(); index++) {
      byte[] entry = entries.get(index);
      boolean isMember = entry != UNUSED && (entry[0] == FIELD || entry[0] == METHOD);
      if (isMember
          && getText(getFirst(getFirst(index))).equals(owner)
          && getText(getFirst(getSecond(index))).equals(name)) {
        found.add(index);
      }
    }
    return found;
  }

  String getMemberType(int index) {
    return getText(getSecond(getSecond(index)));
  }

  void setMember(int index, Hook hook) {
    entries.set(index, encodeMember(entries.get(index)[0], hook).toArray());
  }

  int addMethod(Hook hook) {
    return add(encodeMember(METHOD, hook));
  }

  void write(Bytes out) {
    out.u2(entries.size());
    for (byte[] entry : entries) {
      out.add(entry);
    }
  }

  private int getFirst(int index) {
    return ByteBuffer.wrap(entries.get(index)).getChar(1);
  }

  private int getSecond(int index) {
    return ByteBuffer.wrap(entries.get(index)).getChar(3);
  }

  private Bytes encodeMember(int tag, Hook hook) {
    int owner = add(new Bytes().u1(CLASS).u2(addText(hook.owner)));
    int name = add(new Bytes().u1(NAME_AND_TYPE).u2(addText(hook.name)).u2(addText(hook.type)));
    return new Bytes().u1(tag).u2(owner).u2(name);
  }

  private int addText(String text) {
    byte[] bytes = text.getBytes(StandardCharsets.UTF_8);
    return add(new Bytes().u1(UTF8).u2(bytes.length).add(bytes));
  }

  private int add(Bytes entry) {
    entries.add(entry.toArray());
    return entries.size() - 1;
  }
}
