// A drill: after a failover, Aurora's cluster endpoint leads to a reader for some seconds.
import assert from "node:assert/strict";
import test from "node:test";

import { sixfold, url } from "./clone.js";
import { FixedShop, READ_ONLY, Shop } from "./shop.js";

sixfold("instances", "add");

async function drill(shop) {
  await shop.placeOrder("before");

  sixfold("faults", "stale-endpoint", "5m");
  sixfold("faults", "kill", "writer", "--wait");
  for (let attempt = 0; attempt < 3; attempt++) {
    await shop.placeOrder("during").catch(() => {}); // orders may fail while the endpoint is stale
  }
  sixfold("faults", "clear", "--require-effect");

  await shop.placeOrder("after");
}

test("a pool that keeps read-only connections fails the drill", () =>
  assert.rejects(drill(new Shop(url)), { code: READ_ONLY }));

test("the fixed pool passes it", () => drill(new FixedShop(url)));
