// Makes and updates elements. Strings always become text nodes, so users' text stays text.

export const byId = (id) => document.getElementById(id);

const present = (children) => children.flat(Infinity).filter((each) => each || each === 0);

/** An element. Attributes and children that are false, null or undefined are left out. */
export function h(tag, { onclick, ...attributes } = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value != null) element.setAttribute(name, value === true ? "" : value);
  }
  element.onclick = onclick ?? null;
  element.append(...present(children));
  return element;
}

/** Give `parent` these children. Elements that stay are changed in place, so they keep focus and selection. */
export function show(parent, ...children) {
  const wanted = present(children).map((each) => (each instanceof Node ? each : new Text(each)));
  const left = [...parent.childNodes];
  const nodes = wanted.map((node) => {
    const at = left.findIndex((old) => old.nodeName === node.nodeName && old.dataset?.key === node.dataset?.key);
    return at < 0 ? node : update(left.splice(at, 1)[0], node);
  });
  left.forEach((old) => old.remove());
  nodes.forEach((node, at) => {
    if (parent.childNodes[at] !== node) parent.insertBefore(node, parent.childNodes[at] ?? null);
  });
}

function update(old, node) {
  if (old instanceof Text) {
    if (old.data !== node.data) old.data = node.data;
    return old;
  }
  old.getAttributeNames().filter((name) => !node.hasAttribute(name)).forEach((name) => old.removeAttribute(name));
  for (const { name, value } of node.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  old.onclick = node.onclick;
  show(old, [...node.childNodes]);
  return old;
}

/** A table that scrolls. `rows` are its tr elements. */
export const table = (label, headings, rows) =>
  h("div", { class: "table", tabindex: 0, role: "region", "aria-label": label },
    h("table", {}, h("thead", {}, h("tr", {}, headings.map((each) => h("th", { scope: "col" }, each)))), h("tbody", {}, rows)));

export const valueCell = (value) => (value === null ? h("td", { class: "null" }, "NULL") : h("td", {}, value));

/** Lists a cluster's instances. A chosen one that was removed stays chosen, so that no other one takes its place. */
export function showInstances(select, anyOne, { instances }, chosen = select.value) {
  const option = (value, text) => h("option", { value, "data-key": value }, text);
  show(select, option("", anyOne), instances.map(({ name, writes }) => option(name, `${name} (${writes ? "writer" : "reader"})`)),
    chosen && !instances.some(({ name }) => name === chosen) && option(chosen, `${chosen} (removed)`));
  if (select.value !== chosen) select.value = chosen;
}

/** A word with a dot. `tone`: "good", "warn" or "bad". */
export const stateWord = (tone, text) => h("span", { class: `state ${tone}` }, text);
