// The place to run SQL, and its results.

import { byId, h, show, table, valueCell } from "./dom.js";
import { act } from "./server.js";
import { counted } from "./words.js";

const [form, statement, instance, database, run, results] = ["sql", "statement", "sql-instance", "database", "run", "results"].map(byId);

let cluster = "";

export function drawSql(state) {
  if (cluster !== state.cluster.name) {
    cluster = state.cluster.name;
    database.value = "";
    results.replaceChildren();
  }
  const option = (value, text) => h("option", { value, "data-key": value }, text);
  show(instance, option("", "the writer"), state.cluster.instances.map((each) => option(each.name, each.name)));
  database.placeholder = state.status.instances.find((each) => each.login)?.login.database ?? "database";
}

function drawResult({ columns, rows, count, tag }) {
  if (!columns) return h("p", {}, h("code", {}, tag));
  const shown = rows.length < count ? `The first ${rows.length.toLocaleString("en")} of ` : "";
  return h("div", {}, table("Rows", columns, rows.map((row) => h("tr", {}, row.map(valueCell)))),
    h("p", { class: "muted small" }, shown + counted(count, "row")));
}

const problem = (text) => h("p", { class: "notice bad" }, text);

async function answerTo(fields) {
  try {
    const answer = await act("sql", fields);
    return [
      ...answer.results.map(drawResult),
      ...answer.notes.map((each) => h("p", { class: "notice" }, each)),
      problem(answer.error),
      h("p", { class: "muted small" }, `${answer.instance} answered in ${Math.round(answer.took_s * 1000)} ms.`),
    ];
  } catch (error) {
    return [problem(error.message)];
  }
}

form.onsubmit = async (event) => {
  event.preventDefault();
  if (run.ariaDisabled) return;
  const fields = { cluster, sql: statement.value, instance: instance.value, database: database.value.trim() };
  run.ariaDisabled = "true";
  results.replaceChildren(h("p", { class: "muted" }, "Running…"));
  const answer = await answerTo(fields);
  if (fields.cluster === cluster) results.replaceChildren(...answer);
  if (form.contains(document.activeElement)) form.parentElement.scrollIntoView({ block: "nearest" });
  run.ariaDisabled = null;
};

statement.onkeydown = (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
};
