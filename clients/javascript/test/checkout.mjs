// Finds the repository's files. The tests also run from a project that has installed the package.

import { join } from "node:path";
import { fileURLToPath } from "node:url";

const ROOT = process.env.QUORATE_CHECKOUT ?? fileURLToPath(new URL("../../../", import.meta.url));

export const inCheckout = (path) => join(ROOT, path);
