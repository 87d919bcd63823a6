package quorate.agreed;

import java.lang.instrument.ClassFileTransformer;
import java.lang.instrument.Instrumentation;
import java.security.ProtectionDomain;
import java.util.Arrays;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Applies an edit to all of its classes, or to none.
 *
 * <p>It stays registered, because another agent's retransformation would otherwise undo the edits.
 */
public final class Editor implements ClassFileTransformer {
  private final Instrumentation jvm;
  private final Map<Class<?>, Edit> edits = new ConcurrentHashMap<>();

  // The JVM ignores what a transformer throws, so these fields carry the outcome to apply.
  private Exception failure;
  private boolean hasChanged;

  private Editor(Instrumentation jvm) {
    this.jvm = jvm;
  }

  public static void applyAll(Instrumentation jvm) {
    Editor editor = new Editor(jvm);
    jvm.addTransformer(editor, true);
    for (Edit edit : Edit.values()) {
      try {
        editor.apply(edit);
      } catch (Exception | LinkageError | InternalError error) {
        String reason = error.toString().split("\n")[0];
        System.err.println("quorate: skipped the Java edit " + edit + ": " + reason);
      }
    }
  }

  private void apply(Edit edit) throws Exception {
    Class<?>[] targets = edit.prepare(jvm);
    if (targets.length == 0) {
      return;
    }
    for (Class<?> target : targets) {
      edits.put(target, edit);
    }
    failure = null;
    hasChanged = false;
    try {
      jvm.retransformClasses(targets);
      if (failure != null) {
        throw failure;
      }
      if (!hasChanged) {
        throw new IllegalStateException("the runtime has nothing that matches");
      }
    } catch (Exception | LinkageError | InternalError error) {
      edits.keySet().removeAll(Arrays.asList(targets));
      jvm.retransformClasses(targets);
      throw error;
    }
  }

  @Override
  public byte[] transform(
      ClassLoader loader, String name, Class<?> loaded, ProtectionDomain domain, byte[] bytes) {
    Edit edit = loaded == null ? null : edits.get(loaded);
    // A class that loads during a retransformation can arrive with the retransformed class.
    if (edit == null || !loaded.getName().replace('.', '/').equals(name)) {
      return null;
    }
    try {
      ClassFile file = new ClassFile(bytes);
      edit.change(file);
      byte[] edited = file.toBytes();
      hasChanged |= !Arrays.equals(bytes, edited);
      return edited;
    } catch (RuntimeException error) {
      failure = error;
      return null;
    }
  }
}
