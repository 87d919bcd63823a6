// Fails to compile if the declarations and the modules differ in an export or in its type.

import * as source from "../src/index.mjs";
import type * as declared from "../types/index.mjs";

export const implemented: typeof declared = source;
export const undeclared: Record<Exclude<keyof typeof source, keyof typeof declared>, never> = {};
