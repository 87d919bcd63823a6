package quorate.agreed;

import java.lang.invoke.MethodType;
import java.nio.ByteBuffer;

/**
 * Builds a method's Code attribute (JVM specification, 4.7.3). No branch is added and no target
 * moves, so no stack map needs to be computed.
 */
final class Code {
  private static final int NOP = 0x00;
  private static final int ALOAD = 0x19;
  private static final int IRETURN = 0xac;
  private static final int LRETURN = 0xad;
  private static final int ARETURN = 0xb0;
  private static final int RETURN = 0xb1;
  private static final int INVOKESTATIC = 0xb8;

  /** A long result takes this much of the stack. */
  private static final int RESULT_SLOTS_MAX = 2;

  private Code() {}

  /** Returns code that passes its arguments, which must be references, to a static method. */
  static byte[] forward(int method, MethodType type) {
    int arguments = type.parameterCount();
    Bytes instructions = new Bytes();
    for (int slot = 0; slot < arguments; slot++) {
      instructions.u1(ALOAD).u1(slot);
    }
    instructions.u1(INVOKESTATIC).u2(method).u1(chooseReturn(type.returnType()));
    byte[] emptyTables = new Bytes().u2(0).u2(0).toArray();
    return encode(Math.max(arguments, RESULT_SLOTS_MAX), arguments, instructions, emptyTables);
  }

  /** Returns code that passes the reference of its last return through a static method. */
  static byte[] filterResult(byte[] code, int method) {
    ByteBuffer in = ByteBuffer.wrap(code);
    int stack = Bytes.readU2(in);
    int locals = Bytes.readU2(in);
    Bytes instructions = new Bytes().add(Bytes.read(in, in.getInt() - 1));
    if (in.get() != (byte) ARETURN) {
      throw new IllegalStateException("the method does not end with a return");
    }
    // The ranges of local variables end after the old return, so an instruction must start there.
    instructions.u1(NOP).u1(INVOKESTATIC).u2(method).u1(ARETURN);
    return encode(stack, locals, instructions, Bytes.read(in, in.remaining()));
  }

  private static byte[] encode(int stack, int locals, Bytes instructions, byte[] tables) {
    byte[] bytes = instructions.toArray();
    return new Bytes().u2(stack).u2(locals).u4(bytes.length).add(bytes).add(tables).toArray();
  }

  private static int chooseReturn(Class<?> result) {
    if (result == void.class) {
      return RETURN;
    }
    if (result == long.class) {
      return LRETURN;
    }
    return result == int.class ? IRETURN : ARETURN;
  }
}
