// A test file that imports this module gets its own clone of the prepared cluster.
import { execFileSync } from "node:child_process";

export const sixfold = (...words) => JSON.parse(execFileSync("sixfold", [...words, "--json"]));
export const { cluster, url } = sixfold("clone", `test-${process.pid}`);
process.env.SIXFOLD_CLUSTER = cluster;
process.on("exit", () => sixfold("clusters", "delete", cluster, "--yes"));
