package quorate.agreed;

import java.io.File;
import java.lang.instrument.Instrumentation;
import java.net.URL;
import java.util.jar.JarFile;

/**
 * Removes the machine from Java's seeds and orders, so that traced instances agree.
 *
 * <p>Each {@link Edit} makes some of the runtime's classes call {@link Randomness} or an order of
 * this package. Those classes see only the boot class path, so this class loads the others from
 * there. The program's own classes stay unchanged.
 *
 * <p>Replays depend on every value, so a change after a release needs a new edition.
 */
public final class Agent {
  private static boolean hasRun;

  private Agent() {}

  public static void premain(String options, Instrumentation jvm) {
    // A launcher may pass its own options to a child that also inherits JAVA_TOOL_OPTIONS.
    if (hasRun) {
      return;
    }
    hasRun = true;
    try (JarFile jar = openOwnJar()) {
      // With Boot-Class-Path in the manifest, a program that reads its manifest would get ours.
      jvm.appendToBootstrapClassLoaderSearch(jar);
      Class<?> editor = Class.forName("quorate.agreed.Editor", true, null);
      editor.getMethod("applyAll", Instrumentation.class).invoke(null, jvm);
    } catch (Exception | LinkageError error) {
      System.err.println("quorate: skipped all Java edits: " + error);
    }
  }

  private static JarFile openOwnJar() throws Exception {
    URL location = Agent.class.getProtectionDomain().getCodeSource().getLocation();
    return new JarFile(new File(location.toURI()));
  }
}
