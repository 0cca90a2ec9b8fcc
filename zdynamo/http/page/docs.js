// The page at /docs: each route of openapi.json as a form, with the curl line that asks the same, and what is answered.

import { byId, make, say } from "./dom.js";

const STREAM = "/v1/events";
const ROOT = new URL(".", location.href).href.slice(0, -1);  // Includes the path prefix of a proxy.
const EXAMPLES = { bucket: "default", key: "greeting" };

try {
  const api = await (await fetch("openapi.json")).json();
  say(byId("about"), api.info.description);
  for (const [path, item] of Object.entries(api.paths)) {
    const methods = Object.entries(item).filter(([name]) => name !== "parameters");
    document.querySelector("main").append(...methods.map(([method, described]) =>
      route(method.toUpperCase(), path, [...(item.parameters || []), ...(described.parameters || [])], described)));
  }
} catch (error) {
  say(byId("about"), String(error));
}

function route(method, path, parameters, described) {
  const fields = parameters.map(({ name, in: place, description }) => {
    const made = field(name, description || (place === "path" ? "in the path" : ""));
    if (place === "path") made.input.value = EXAMPLES[name] || "";
    if (path === STREAM && name === "limit") made.input.value = "2";  // or it would not end
    return { ...made, name, place };
  });
  const body = described.requestBody ? bodyOf(described.requestBody) : null;
  const curl = make("pre", { tabindex: "0", "aria-label": "with curl" }), out = make("pre", { hidden: true, role: "status" });
  const asked = () => requestOf(method, path, fields, body);
  const send = async () => {
    out.hidden = false;
    try {
      say(out, await answered(asked()));
    } catch (error) {
      say(out, String(error));
    }
  };
  const showCurl = () => say(curl, curlOf(asked()));
  showCurl();
  return make("details.card.route", { oninput: showCurl },
    make("summary", {}, make(`b.method.${method}`, {}, method), make("code", {}, path), make("small", {}, described.summary)),
    ...fields.map(({ label }) => label), body?.type.label, body?.value.label, curl,
    make("div.buttons", {}, make("button.primary", { type: "button", onclick: send }, "Send")), out);
}

/** `{label, input}`. */
function field(name, about, tag = "input") {
  const input = make(tag);
  const told = make("span", {}, make("code", {}, name), " ", make("small", {}, about || ""));
  return { label: make("label.parameter", {}, told, input), input };
}

/** Fields for its type and for what it says. */
function bodyOf({ content, description }) {
  const type = field("Content-Type", "of the body"), value = field("body", description, "textarea");
  type.input.value = content["application/json"] ? "application/json" : "text/plain";
  const { example } = Object.values(content)[0];
  value.input.value = example ? JSON.stringify(example) : "hello";
  return { type, value };
}

/** `{method, url, headers, body}` as the fields say. */
function requestOf(method, path, fields, body) {
  const headers = body ? { "Content-Type": body.type.input.value } : {}, query = new URLSearchParams();
  let url = path;
  for (const { name, place, input: { value } } of fields) {
    if (place === "path") url = url.replace(`{${name}}`, encodeURIComponent(value));
    else if (value === "") continue;
    else if (place === "query") query.set(name, value);
    else headers[name] = value;
  }
  return { method, url: query.size ? `${url}?${query}` : url, headers, body: body?.value.input.value };
}

/** A line for a shell that sends the same. */
function curlOf({ method, url, headers, body }) {
  const quoted = text => `'${text.replaceAll("'", "'\\''")}'`;
  const usual = body === undefined ? "GET" : "POST";
  return ["curl", ...method === usual ? [] : ["-X", method], quoted(ROOT + url),
    ...Object.entries(headers).flatMap(([name, value]) => ["-H", quoted(`${name}: ${value}`)]),
    ...body === undefined ? [] : ["--data-raw", quoted(body)]].join(" ");
}

/** Request and answer as text. */
async function answered({ method, url, headers, body }) {
  const answer = await fetch(ROOT + url, { method, headers, body });
  const said = [...answer.headers].map(([name, value]) => `${name}: ${value}`).join("\n");
  return `${method} ${url}\n\n${answer.status} ${answer.statusText}\n${said}\n\n${await answer.text()}`;
}
