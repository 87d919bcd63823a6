package quorate.agreed;

import java.lang.invoke.MethodType;

/**
 * A static member of this package that an edited class uses.
 *
 * <p>The JVM links it only at its first use, where an error would reach the program. So the
 * constructor initializes the owner and checks the member's type.
 */
final class Hook {
  final String owner;
  final String name;
  final String type;

  Hook(Class<?> owner, String name, String type) {
    this.owner = owner.getName().replace('.', '/');
    this.name = name;
    this.type = type;
    try {
      Class.forName(owner.getName(), true, null);
      boolean isMethod = type.startsWith("(");
      MethodType expected = parse(isMethod ? type : "()" + type);
      Class<?> result =
          isMethod
              ? owner.getMethod(name, expected.parameterArray()).getReturnType()
              : owner.getField(name).getType();
      if (result != expected.returnType()) {
        throw new IllegalStateException(name + " has the unexpected type " + type);
      }
    } catch (ReflectiveOperationException | LinkageError error) {
      throw new IllegalStateException(error.getCause() == null ? error : error.getCause());
    }
  }

  static MethodType parse(String type) {
    return MethodType.fromMethodDescriptorString(type, null);
  }
}
