// Fails to compile if the installed declarations and the module differ in an export or its type.

import type * as declared from "quorate-client/outbox";
import * as source from "./outbox.mjs";

export const implemented: typeof declared = source;
export const undeclared: Record<Exclude<keyof typeof source, keyof typeof declared>, never> = {};
export const options = (all: Required<declared.CallOptions>): Required<source.CallOptions> => all;
