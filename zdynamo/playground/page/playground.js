// The playground's controls. Each changes the run, has the server replay it, and stores it in the URL.

import { byId, html, setText } from "./page/dom.js";
import { Playback } from "./playback.js";
import { View, offer } from "./view.js";

const FREE_PLAY = {
  title: "Free play",
  introduction: "Put a key, and then click a node or a link to break it. Time stops between actions, so press Wait to see the nodes react.",
  variants: [],
};
const COUNTS = ["1", "2", "3", "4", "5", "6"];
const WRITES = { counter: ["add"], set: ["add", "remove"] };  // By kind of bucket. The others have put.
const WAIT_MS = 1_000;

const [requestForm, setupForm] = ["request", "setup"].map(name => byId(`${name}-form`));
const view = new View(index => playback.stopAt(index), action => act([action]));
const playback = new Playback(view, showControls);
let presets = new Map();
let recording = null;
let lesson = "";  // Empty once the run differs from its preset.
let queue = Promise.resolve();

/** Run changes one at a time, so that each builds on the last. After an error, the previous run remains. */
function change(task) {
  byId("main").ariaBusy = "true";
  const mine = queue = queue.then(task).then(() => showError(""), error => showError(error.message)).then(() => {
    if (recording) showSetup(recording.run.setup);
    if (queue === mine) byId("main").ariaBusy = "false";
  });
}

function showError(message) {
  byId("error").hidden = !message;
  setText(byId("error"), message && `${message[0].toUpperCase()}${message.slice(1)}.`);
}

async function fetchJson(path, options) {
  const response = await fetch(path, options).catch(() => {
    throw new Error("the playground does not respond: run zdynamo playground again");
  });
  const body = await response.json();
  if (!response.ok) throw new Error(body.error.message);
  return body;
}

async function replay(body, newLesson = "") {
  recording = await fetchJson("run", { method: "POST", body });
  lesson = newLesson;
  view.load(recording);
  playback.load(recording.steps);
}

/** Replay a run of the reader's own. */
async function edit(run) {
  await replay(JSON.stringify(run));
  const bytes = new TextEncoder().encode(JSON.stringify(recording.run));
  const encoded = btoa(String.fromCharCode(...bytes)).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  history.replaceState(null, "", `#run=${encoded}`);
  for (const button of byId("variants").children) button.ariaPressed = "false";
}

function decodeRun(encoded) {
  try {
    return Uint8Array.from(atob(encoded.replaceAll("-", "+").replaceAll("_", "/")), character => character.charCodeAt(0));
  } catch {
    throw new Error("this link is damaged: copy the whole link again");
  }
}

/** Open `#preset=NAME&variant=NUMBER`, `#run=ENCODED` or an empty run. */
async function openLink() {
  const link = new URLSearchParams(location.hash.slice(1)), name = link.get("preset") ?? "";
  const preset = name ? presets.get(name) : FREE_PLAY, variant = preset?.variants[(link.get("variant") ?? 1) - 1];
  if (name && !variant) throw new Error("this link names an unknown experiment: choose one from the list");
  const next = preset.variants[preset.variants.indexOf(variant) + 1];
  if (variant) await replay(JSON.stringify(variant.run), variant.lesson + (next ? ` Next, compare "${next.label}".` : ""));
  else await replay(link.has("run") ? decodeRun(link.get("run")) : "{}");
  showExperiment(name, preset, variant);
  playback.stopAt(0);
}

function showExperiment(name, preset, variant) {
  const hadFocus = byId("variants").contains(document.activeElement);
  byId("preset").value = name;
  byId("main").dataset.preset = name;
  setText(byId("title"), preset.title);
  setText(byId("introduction"), preset.introduction);
  byId("variants").replaceChildren(...preset.variants.map((each, index) => html("button", {
    "aria-pressed": String(each === variant), onclick: () => go(`preset=${name}&variant=${index + 1}`),
  }, each.label)));
  if (hadFocus) byId("variants").querySelector("[aria-pressed=true]")?.focus();
}

function go(fragment) {
  history.pushState(null, "", `#${fragment}`);
  change(openLink);
}

/** Continue the run from the current step with some actions, until at least `waitMs` later. */
function act(actions, waitMs = 0) {
  change(async () => {
    const { run, steps } = recording, current = steps[playback.index];
    // If the last action is still playing, the new one follows its effects instead of racing them.
    const { at_ms: atMs, actions: kept } = playback.isPlaying && current.actions === run.actions.length ? steps.at(-1) : current;
    playback.stop();
    const added = actions.map(action => ({ ...action, at_ms: atMs }));
    await edit({ setup: run.setup, actions: [...run.actions.slice(0, kept), ...added], end_ms: atMs + waitMs });
    playback.play(recording.steps.findIndex(step => added.length ? step.actions > kept : step.at_ms > atMs));
  });
}

function changeSetup() {
  const { run } = recording, form = new FormData(setupForm), enabled = form.getAll("mechanism");
  const nodes = Number(form.get("nodes")), n = Math.min(form.get("n"), nodes), bucket = form.get("bucket");
  const without = [...setupForm.elements.mechanism].map(box => box.value).filter(name => !enabled.includes(name));
  const setup = {
    seed: Number(form.get("seed")), nodes, n, r: Math.min(form.get("r"), n), w: Math.min(form.get("w"), n),
    bucket, strict: !form.has("sloppy"), without, failover: form.has("failover"),
  };
  // The actions cannot be repeated with other nodes or another data type.
  const isCompatible = nodes === run.setup.nodes && WRITES[bucket] === WRITES[run.setup.bucket];
  change(async () => {
    await edit(isCompatible ? { ...recording.run, setup } : { setup });
    playback.stopAt(0);
  });
}

function showSetup(setup) {
  const fields = setupForm.elements;
  for (const [name, most] of [["nodes", COUNTS.length], ["n", setup.nodes], ["r", setup.n], ["w", setup.n]]) {
    offer(fields[name], COUNTS.slice(0, most));
  }
  for (const name of ["seed", "nodes", "n", "r", "w", "bucket"]) fields[name].value = setup[name];
  fields.sloppy.checked = !setup.strict;
  fields.failover.checked = setup.failover;
  requestForm.elements.node.closest("label").hidden = setup.failover;
  for (const box of fields.mechanism) box.checked = !setup.without.includes(box.value);
  const kinds = [...WRITES[setup.bucket] ?? ["put"], "get", "delete"];
  for (const button of requestForm.querySelectorAll("button")) button.hidden = button.disabled = !kinds.includes(button.value);
}

/** List the ways to divide the nodes in two, as in "a b | c d e", with the most even first. */
function splitsOf(names) {
  const subsets = names.reduce((found, name) => [...found, ...found.map(subset => [...subset, name])], [[]]);
  const isFirstSide = side => 2 * side.length < names.length || (2 * side.length === names.length && side[0] === names[0]);
  return subsets.filter(side => side.length && isFirstSide(side))
    .sort((one, other) => other.length - one.length || one.join().localeCompare(other.join()))
    .map(side => [...side, "|", ...names.filter(name => !side.includes(name))].join(" "));
}

function showControls() {
  const names = Object.keys(recording.frames[recording.steps[playback.index].frame].processes);
  offer(requestForm.elements.node, names);
  offer(byId("sides"), splitsOf(names));
  byId("split").disabled = names.length < 2;
  setText(byId("lesson"), playback.isAtEnd ? lesson : "");
}

requestForm.addEventListener("submit", event => {
  event.preventDefault();
  act([{ kind: event.submitter.value, ...Object.fromEntries(new FormData(requestForm)) }]);
});
setupForm.addEventListener("change", () => setupForm.reportValidity() && changeSetup());
setupForm.addEventListener("submit", event => event.preventDefault());
for (const kind of ["heal", "join", "purge"]) byId(kind).addEventListener("click", () => act([{ kind }]));
byId("split").addEventListener("click", () => act([{ kind: "split", side: byId("sides").value.split(" | ")[0].split(" ") }]));
byId("wait").addEventListener("click", () => act([], WAIT_MS));
byId("preset").addEventListener("change", ({ target }) => go(target.value && `preset=${target.value}`));
byId("reset").addEventListener("click", () => change(async () => {
  await edit({ setup: recording.run.setup });
  showExperiment("", FREE_PLAY);
  playback.stopAt(0);
}));
byId("share").addEventListener("click", ({ target }) => navigator.clipboard.writeText(location.href).then(() => {
  setText(target, "Copied");
  target.addEventListener("blur", () => setText(target, "Copy link"), { once: true });
}, () => showError("the browser refused to copy: copy the link from the address bar")));
byId("export").addEventListener("click", () => {
  const href = URL.createObjectURL(new Blob([recording.test], { type: "text/x-python" }));
  html("a", { href, download: "test_playground_run.py" }).click();
  URL.revokeObjectURL(href);
});
window.addEventListener("hashchange", () => change(openLink));

change(async () => {
  presets = new Map(Object.entries(await fetchJson("presets")));
  byId("preset").append(...[...presets].map(([value, { title }], index) => html("option", { value }, `${index + 1}. ${title}`)));
  await openLink().catch(async error => {  // An invalid link leaves an empty run under its message.
    history.replaceState(null, "", "#");
    await openLink();
    throw error;
  });
});
