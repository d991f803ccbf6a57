// drizzle-orm, unmodified, against the Data API. Arguments: the cluster's ARN, the secret's ARN, the database.
import assert from "node:assert/strict";
import { RDSDataClient } from "@aws-sdk/client-rds-data";
import { eq, inArray, relations, sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/aws-data-api/pg";
import * as pg from "drizzle-orm/pg-core";

const authors = pg.pgTable("authors", {
  id: pg.serial().primaryKey(),
  name: pg.text().notNull(),
  key: pg.uuid(),
  born: pg.date(),
  seen: pg.timestamp(),
  fee: pg.numeric({ precision: 8, scale: 2 }),
  facts: pg.jsonb(),
  active: pg.boolean(),
  tags: pg.text().array(),
});
const books = pg.pgTable("books", { author: pg.integer(), title: pg.text() });
const schema = {
  authors,
  books,
  authorLinks: relations(authors, ({ many }) => ({ books: many(books) })),
  bookLinks: relations(books, ({ one }) => ({ by: one(authors, { fields: [books.author], references: [authors.id] }) })),
};

assert.match(process.env.AWS_ENDPOINT_URL, /^http:\/\/127\./);
const [resourceArn, secretArn, database] = process.argv.slice(2);
const client = new RDSDataClient({ endpoint: process.env.AWS_ENDPOINT_URL });
const db = drizzle(client, { resourceArn, secretArn, database, schema });

await db.execute(sql`CREATE TABLE authors (id serial PRIMARY KEY, name text NOT NULL UNIQUE, key uuid, born date,
  seen timestamp, fee numeric(8, 2), facts jsonb, active boolean, tags text[])`);
await db.execute(sql`CREATE TABLE books (author int REFERENCES authors, title text)`);

const ada = {
  name: "Ada ':1' \\ é",
  key: "7c9e6679-7425-40de-944b-e07fc1f90ae7",
  born: "1815-12-10",
  seen: new Date("2025-03-04T05:06:07.089Z"),
  fee: "12.50",
  facts: { notes: ["G"] },
  active: false,
  tags: ["a,b", 'c"'],
};
assert.deepEqual(await db.insert(authors).values(ada).returning(), [{ id: 1, ...ada }]);
assert.equal((await db.select().from(authors).where(eq(authors.key, ada.key)).limit(5)).length, 1);

await db.transaction(
  async (tx) => {
    await tx.insert(books).values({ author: 1, title: "Notes" });
    await assert.rejects(tx.transaction((inner) => inner.insert(books).values({ author: 9, title: "Nobody's" })));
    await tx.update(authors).set({ fee: null }).where(inArray(authors.id, [1, 2]));
  },
  { isolationLevel: "serializable" },
);
await assert.rejects(
  db.transaction(async (tx) => {
    await tx.delete(books);
    await tx.insert(authors).values({ name: ada.name });
  }),
  (error) => /SQLState: 23505/.test((error.cause ?? error).message),
);

const found = await db.query.authors.findFirst({ columns: { fee: true }, with: { books: true } });
assert.deepEqual(found, { fee: null, books: [{ author: 1, title: "Notes" }] });
assert.deepEqual((await db.execute(sql`SELECT count(*) AS n FROM books`)).rows, [{ n: 1 }]);
console.log("drizzle agrees");
