package quorate.agreed;

import java.lang.reflect.Modifier;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.List;

/**
 * Finds and changes the references and methods of a class (JVM specification, 4.1). It copies all
 * other bytes, so it accepts any version. A type is what the specification calls a descriptor.
 */
final class ClassFile {
  private static final int MAGIC_AND_VERSION_BYTES = 8;
  private static final int FLAGS_AND_NAMES_BYTES = 6;

  private final byte[] header;
  private final ConstantPool constants;
  private byte[] rest;

  ClassFile(byte[] bytes) {
    ByteBuffer in = ByteBuffer.wrap(bytes);
    header = Bytes.read(in, MAGIC_AND_VERSION_BYTES);
    constants = new ConstantPool(in);
    rest = Bytes.read(in, in.remaining());
  }

  /** Points all uses of a static field or method to a hook. Returns whether there were any. */
  boolean redirect(String owner, String name, Class<?> hooks, String hook) {
    List<Integer> found = constants.findMembers(owner, name);
    for (int index : found) {
      constants.setMember(index, new Hook(hooks, hook, constants.getMemberType(index)));
    }
    return !found.isEmpty();
  }

  /** Makes a method call only a hook. An instance method passes its object first. */
  void replaceBody(String name, String type, Class<?> hooks, String hook) {
    Member method = findMethod(name, type);
    String hookType = method.isStatic ? type : "(Ljava/lang/Object;" + type.substring(1);
    int index = constants.addMethod(new Hook(hooks, hook, hookType));
    setCode(method, Code.forward(index, Hook.parse(hookType)));
  }

  /** Passes the result of a method's last statement through a hook. */
  void filterResult(String name, String type, Class<?> hooks, String hook) {
    Member method = findMethod(name, type);
    String result = type.substring(type.indexOf(')') + 1);
    int index = constants.addMethod(new Hook(hooks, hook, "(" + result + ")" + result));
    byte[] code = Arrays.copyOfRange(rest, method.codeStart, method.codeEnd);
    setCode(method, Code.filterResult(code, index));
  }

  byte[] toBytes() {
    Bytes out = new Bytes().add(header);
    constants.write(out);
    return out.add(rest).toArray();
  }

  private Member findMethod(String name, String type) {
    ByteBuffer in = ByteBuffer.wrap(rest);
    Bytes.read(in, FLAGS_AND_NAMES_BYTES);
    int interfaces = Bytes.readU2(in);
    Bytes.read(in, interfaces * Short.BYTES);
    for (int fields = Bytes.readU2(in); fields > 0; fields--) {
      readMember(in);
    }
    for (int methods = Bytes.readU2(in); methods > 0; methods--) {
      Member method = readMember(in);
      if (method.name.equals(name) && method.type.equals(type) && method.codeEnd > 0) {
        return method;
      }
    }
    throw new IllegalStateException("the class has no code for " + name + type);
  }

  private Member readMember(ByteBuffer in) {
    Member member = new Member();
    member.isStatic = Modifier.isStatic(Bytes.readU2(in));
    member.name = constants.getText(Bytes.readU2(in));
    member.type = constants.getText(Bytes.readU2(in));
    for (int attributes = Bytes.readU2(in); attributes > 0; attributes--) {
      String name = constants.getText(Bytes.readU2(in));
      int size = Bytes.read(in, in.getInt()).length;
      if (name.equals("Code")) {
        member.codeStart = in.position() - size;
        member.codeEnd = in.position();
      }
    }
    return member;
  }

  private void setCode(Member method, byte[] code) {
    Bytes out = new Bytes().add(rest, 0, method.codeStart - Integer.BYTES);
    rest = out.u4(code.length).add(code).add(rest, method.codeEnd, rest.length).toArray();
  }

  /** Fields and methods have the same layout. The positions hold until the next change. */
  private static final class Member {
    boolean isStatic;
    String name;
    String type;
    int codeStart;
    int codeEnd;
  }
}
