import assert from "node:assert/strict";
import test from "node:test";

import { url } from "./clone.js";
import { Shop } from "./shop.js";

test("an order is committed, and no other file's orders are here", async () => {
  await new Shop(url).placeOrder("lamp");
  assert.deepEqual(await new Shop(url).items(), ["lamp"]);
});
