// The API reference at /docs. Renders each route of openapi.json as a form with an equivalent curl command.

import { byId, html, setText } from "./dom.js";

const ROOT = new URL(".", location.href).href.slice(0, -1);  // Includes the path prefix of a proxy.
const EXAMPLES = { bucket: "default", key: "greeting", prefix: "greeting" };

try {
  const api = await (await fetch("openapi.json")).json();
  setText(byId("about"), api.info.description);
  for (const [path, item] of Object.entries(api.paths)) {
    const methods = Object.entries(item).filter(([name]) => name !== "parameters");
    document.querySelector("main").append(...methods.map(([method, operation]) =>
      route(method.toUpperCase(), path, [...(item.parameters || []), ...(operation.parameters || [])], operation)));
  }
} catch (error) {
  setText(byId("about"), String(error));
}

function route(method, path, parameters, operation) {
  const isStream = Boolean(operation.responses[200]?.content?.["text/event-stream"]);
  const fields = parameters.map(({ name, in: source, description, required }) => {
    const control = field(name, description || (source === "path" ? "Path parameter." : ""));
    if (source === "path" || required) control.input.value = EXAMPLES[name] || "";
    if (isStream && name === "limit") control.input.value = "2";  // Without a limit, the stream never ends.
    return { ...control, name, source };
  });
  const body = operation.requestBody ? bodyFields(operation.requestBody) : null;
  const curl = html("pre", { tabindex: "0", "aria-label": "curl command" }), out = html("pre", { hidden: true, role: "status" });
  const currentRequest = () => requestOf(method, path, fields, body);
  const send = async () => {
    out.hidden = false;
    try {
      setText(out, await sendRequest(currentRequest()));
    } catch (error) {
      setText(out, String(error));
    }
  };
  const showCurl = () => setText(curl, curlOf(currentRequest()));
  showCurl();
  return html("details.card.route", { oninput: showCurl },
    html("summary", {}, html(`b.method.${method}`, {}, method), html("code", {}, path), html("small", {}, operation.summary)),
    ...fields.map(({ label }) => label), body?.type.label, body?.value.label, curl,
    html("div.buttons", {}, html("button.primary", { type: "button", onclick: send }, "Send")), out);
}

/** Create a labelled input and return `{label, input}`. */
function field(name, about, tag = "input") {
  const input = html(tag);
  const caption = html("span", {}, html("code", {}, name), " ", html("small", {}, about || ""));
  return { label: html("label.parameter", {}, caption, input), input };
}

/** Create the fields for a request body and its content type. */
function bodyFields({ content, description }) {
  const type = field("Content-Type", "The media type of the body."), value = field("body", description, "textarea");
  type.input.value = content["application/json"] ? "application/json" : "text/plain";
  const { example } = Object.values(content)[0];
  value.input.value = example ? JSON.stringify(example) : "hello";
  return { type, value };
}

/** Build `{method, url, headers, body}` from the form's fields. */
function requestOf(method, path, fields, body) {
  const headers = body ? { "Content-Type": body.type.input.value } : {}, query = new URLSearchParams();
  let url = path;
  for (const { name, source, input: { value } } of fields) {
    if (source === "path") url = url.replace(`{${name}}`, encodeURIComponent(value));
    else if (value === "") continue;
    else if (source === "query") query.set(name, value);
    else headers[name] = value;
  }
  return { method, url: query.size ? `${url}?${query}` : url, headers, body: body?.value.input.value };
}

/** Return the curl command that sends the request. */
function curlOf({ method, url, headers, body }) {
  const quoted = text => `'${text.replaceAll("'", "'\\''")}'`;
  const defaultMethod = body === undefined ? "GET" : "POST";
  return ["curl", ...method === defaultMethod ? [] : ["-X", method], quoted(ROOT + url),
    ...Object.entries(headers).flatMap(([name, value]) => ["-H", quoted(`${name}: ${value}`)]),
    ...body === undefined ? [] : ["--data-raw", quoted(body)]].join(" ");
}

/** Send the request and return its request line and response as text. */
async function sendRequest({ method, url, headers, body }) {
  const response = await fetch(ROOT + url, { method, headers, body });
  const headerLines = [...response.headers].map(([name, value]) => `${name}: ${value}`).join("\n");
  return `${method} ${url}\n\n${response.status} ${response.statusText}\n${headerLines}\n\n${await response.text()}`;
}
