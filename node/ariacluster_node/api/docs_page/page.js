// Renders openapi.json as a page. All content is set as text, so nothing in the document can become markup.
"use strict";

// Create an element. `tag` may have classes as in CSS: "td.kind".
const make = (tag, text, ...children) => {
  const [name, ...classes] = tag.split(".");
  const element = document.createElement(name);
  element.className = classes.join(" ");
  if (text) element.textContent = text;
  element.append(...children);
  return element;
};

// Create an element for a description. Descriptions have only this much Markdown: paragraphs, `code` and *emphasis*.
const prose = (tag, markdown = "") => {
  const text = markdown.replace(/(?<!\n)\n(?!\n) */g, " ");
  const parts = text.split(/(`[^`]+`|\*\w[\w ]*\*)/).map((part, index) => {
    if (index % 2 === 0) return part;
    return make(part.startsWith("`") ? "code" : "em", part.slice(1, -1));
  });
  return make(tag, "", ...parts);
};

// Describe the type of a JSON Schema in words, such as "list of TaskResource" or "integer from 1 to 1000".
const typeText = (schema) => {
  if (!schema) return "";
  if (schema.$ref) return schema.$ref.split("/").pop();
  if (schema.anyOf) return schema.anyOf.map(typeText).join(" or ");
  if (schema.type === "array") return `list of ${typeText(schema.items) || "anything"}`;
  if (schema.enum) return schema.enum.map((value) => JSON.stringify(value)).join(", ");
  if (schema.type === "object" && schema.additionalProperties)
    return `object of ${typeText(schema.additionalProperties) || "anything"}`;
  const bounds = [
    schema.minimum !== undefined ? `from ${schema.minimum}` : "",
    schema.maximum !== undefined ? `to ${schema.maximum}` : "",
  ];
  return [schema.type || "anything", schema.format, ...bounds].filter(Boolean).join(" ");
};

// Create the table row of a parameter, field or response. A star marks a required one.
const row = (name, type, description, isRequired) => {
  const nameCell = make("td", "", make("code", name));
  if (isRequired) nameCell.append(make("span.star", " *"));
  return make("tr", "", nameCell, make("td.kind", type), prose("td", description));
};

// Return the description of a field, followed by its default.
const fieldText = (field) => {
  const parts = [];
  if (field.description) parts.push(field.description);
  if (field.default !== undefined) parts.push(`Default: ${JSON.stringify(field.default)}`);
  return parts.join(" ");
};

const fieldTable = (schema) => {
  const required = new Set(schema.required || []);
  const rows = Object.entries(schema.properties || {}).map(([name, field]) =>
    row(name, typeText(field), fieldText(field), required.has(name)),
  );
  return make("table", "", ...rows);
};

const parameterRow = (parameter) =>
  row(parameter.name, typeText(parameter.schema), parameter.description, parameter.required);

const responseRow = ([status, response]) => {
  const types = Object.values(response.content || {}).map((media) => typeText(media.schema));
  return row(status, types.join(", "), response.description);
};

const curlCommand = (path, method, example) =>
  `curl -s localhost:${location.port || 80}${path} -X ${method.toUpperCase()} ` +
  `-H 'Content-Type: application/json' \\\n     -d '${JSON.stringify(example)}'`;

// Create the collapsible entry of one request. The search box looks for its text in `dataset.words`.
const operationEntry = (path, method, operation) => {
  const body = make("div");
  const addPart = (title, content) => body.append(make("h3", title), content);
  const scope = operation.security[0]?.token[0];
  addPart("Access", make("p", scope ? `Needs a token with the scope ${scope}.` : "Needs no token."));
  if (operation.parameters.length) addPart("Parameters", make("table", "", ...operation.parameters.map(parameterRow)));
  if (operation.requestBody) {
    const media = operation.requestBody.content["application/json"];
    addPart("Body", make("p", typeText(media.schema)));
    if (media.example) body.append(make("pre", curlCommand(path, method, media.example)));
  }
  addPart("Answers", make("table", "", ...Object.entries(operation.responses).map(responseRow)));
  const summary = prose("span.summary", operation.summary);
  const entry = make(
    "details",
    "",
    make("summary", "", make("span.method", method), make("code", path), summary),
    body,
  );
  entry.dataset.words = `${method} ${path} ${operation.summary}`.toLowerCase();
  return entry;
};

// Create the collapsible entry of one request or response type.
const schemaEntry = ([name, schema]) => {
  const body = make("div", "", prose("p.about", schema.description), fieldTable(schema));
  const entry = make("details", "", make("summary", "", make("code", name)), body);
  entry.id = name;
  entry.dataset.words = name.toLowerCase();
  return entry;
};

// Hide the entries that don't contain the search text, and the sections that become empty.
const applyFilter = (main, text) => {
  const wanted = text.trim().toLowerCase();
  for (const entry of main.querySelectorAll("details")) entry.hidden = !entry.dataset.words.includes(wanted);
  for (const section of main.querySelectorAll("section"))
    section.hidden = !section.querySelector("details:not([hidden])");
};

const show = (api) => {
  const main = document.getElementById("main");
  document.getElementById("version").textContent = api.info.version;
  main.replaceChildren(prose("p.about", api.info.description));
  const sectionsByTag = new Map();
  for (const [path, methods] of Object.entries(api.paths)) {
    for (const [method, operation] of Object.entries(methods)) {
      const tag = operation.tags[0];
      if (!sectionsByTag.has(tag)) sectionsByTag.set(tag, make("section", "", make("h2", tag)));
      sectionsByTag.get(tag).append(operationEntry(path, method, operation));
    }
  }
  main.append(...sectionsByTag.values());
  main.append(make("section", "", make("h2", "Shapes"), ...Object.entries(api.components.schemas).map(schemaEntry)));
  document.getElementById("filter").addEventListener("input", (event) => applyFilter(main, event.target.value));
};

fetch("openapi.json")
  .then((response) => response.json())
  .then(show, (error) => {
    document.getElementById("main").replaceChildren(make("p", `The description cannot be read: ${error}`));
  });
