// The application under test. It knows nothing of Sixfold.
import pg from "pg";

export class Shop {
  constructor(url) {
    this.pool = new pg.Pool({ connectionString: url, allowExitOnIdle: true, idleTimeoutMillis: 0 });
    // Without these listeners, a lost connection would stop the process.
    this.pool.on("error", () => {});
    this.pool.on("connect", (client) => client.on("error", () => {}));
  }

  async placeOrder(item) {
    const client = await this.pool.connect();
    let failure;
    try {
      await client.query("INSERT INTO orders (item) VALUES ($1)", [item]);
    } catch (error) {
      throw (failure = error);
    } finally {
      client.release(this.discards(failure));
    }
  }

  async items() {
    const { rows } = await this.pool.query("SELECT item FROM orders ORDER BY id");
    return rows.map((row) => row.item);
  }

  // The bug: the pool keeps every connection that is still open, even one that leads to a reader.
  discards(error) {
    return false;
  }
}

export const READ_ONLY = "25006";

export class FixedShop extends Shop {
  discards(error) {
    return error?.code === READ_ONLY;
  }
}
