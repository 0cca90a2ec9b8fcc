// Shows one step of a recording: the stage, the sentence, each node's copy, the list of steps and the ring.

import { coloursOf } from "./page/colours.js";
import { byId, html, setText, table } from "./page/dom.js";
import { Ring } from "./page/ring.js";
import { Stage } from "./stage.js";
import { Targets } from "./targets.js";

const COLUMNS = ["Node", "Copy", "Vector", "Hint for", "View of the others"].map(title => ({ title }));
const RING_STATES = { running: "alive", paused: "paused", stopped: "down" };

const milliseconds = ms => `${Math.floor(ms).toLocaleString("en")} ms`;

/** Replace the options of a select element, and keep its choice if that is still available. */
export function offer(select, values) {
  if (JSON.stringify([...select.options].map(option => option.value)) === JSON.stringify(values)) return;
  const chosen = select.value;
  select.replaceChildren(...values.map(value => html("option", { value }, value)));
  if (values.includes(chosen)) select.value = chosen;
}

export class View {
  #stage = new Stage(byId("stage"));
  #ring = new Ring(byId("ring"), byId("partition"), byId("legend"), byId("ring-about"));
  #recording = null;
  #partitions = new Map();
  #index = 0;
  #targets;

  constructor(onStepChosen, onAction) {
    this.#targets = new Targets(onAction);
    for (const id of ["key", "link-fault"]) byId(id).addEventListener("change", () => this.#showState());
    byId("steps").addEventListener("click", ({ target }) => {
      const item = target.closest("li");
      if (item) onStepChosen([...byId("steps").children].indexOf(item));
    });
  }

  load(recording) {
    // Most steps are unchanged after an action. Keeping their elements saves laying them out again.
    const shown = this.#recording?.steps ?? [], list = byId("steps");
    const isSame = (one, other) => one.at_ms === other?.at_ms && one.parts.join() === other.parts.join();
    let kept = 0;
    while (kept < shown.length && isSame(shown[kept], recording.steps[kept])) kept++;
    while (list.children.length > kept) list.lastChild.remove();
    this.#recording = recording;
    this.#partitions = new Map(Object.entries(recording.partitions));
    this.#stage.arrange(Object.keys(recording.frames.at(-1).processes), recording.run.setup.failover);
    offer(byId("key"), [...this.#partitions.keys()]);
    byId("copies").classList.toggle("lww", recording.run.setup.bucket === "lww");
    byId("story").classList.toggle("below-ring", recording.run.actions.some(action => action.kind === "join"));
    byId("key-label").hidden = !this.#partitions.size;
    byId("position").max = recording.steps.length - 1;
    list.append(...recording.steps.slice(kept).map(step =>
      html(`li.${step.tone}`, {}, html("span.number", {}, milliseconds(step.at_ms)), sentenceOf(step))));
    setText(byId("budget"), `${milliseconds(recording.run.end_ms)} of at most ${milliseconds(recording.time_ms_max)}`);
  }

  show(index) {
    const step = this.#recording.steps[index], list = byId("steps"), item = list.children[index];
    // A jump selects the key that playing up to this step would have selected.
    const passed = this.#recording.steps.slice(index < this.#index ? 0 : Math.min(this.#index + 1, index), index + 1);
    byId("key").value = passed.findLast(each => each.key !== null)?.key ?? byId("key").value;
    this.#index = index;
    byId("sentence").replaceChildren(sentenceOf(step));
    byId("sentence").className = step.tone;
    byId("position").value = index;
    byId("position").setAttribute("aria-valuetext", `step ${index + 1}, at ${milliseconds(step.at_ms)}`);
    list.querySelector("[aria-current]")?.removeAttribute("aria-current");
    item.setAttribute("aria-current", "step");
    this.#showState();
    this.showTime(step.at_ms);
    list.scrollTop = item.offsetTop + item.offsetHeight - list.clientHeight * 0.8;
  }

  showTime(timeMs) {
    setText(byId("clock"), milliseconds(timeMs));
    this.#stage.showFlights(this.#recording.flights, timeMs);
  }

  #showState() {
    const { steps, frames, run } = this.#recording, step = steps[this.#index], frame = frames[step.frame];
    const key = byId("key").value, partition = this.#partitions.get(key) ?? null;
    const copies = Object.hasOwn(frame.copies, key) ? frame.copies[key] : {}, owners = frame.ring.owners[partition] ?? [];
    const names = Object.keys(frame.processes);
    const nodes = names.map(name => ({ id: name, name, zone: "", state: RING_STATES[frame.processes[name]] }));
    const colours = coloursOf(nodes);
    const clients = new Set(run.actions.slice(0, step.actions).filter(action => action.key).map(action => action.node));
    this.#stage.show(frame, copies, [...clients], colours);
    this.#targets.show(frame, this.#stage.places);
    byId("copies").replaceChildren(table("Copies", COLUMNS, names.map(name => [
      nodeCell(name, frame.processes[name], owners.includes(name), colours.get(name)),
      ...copyCells(copies[name]), opinionsOf(name, frame),
    ])));
    const places = frame.ring.owners.map(each => each.map(name => names.indexOf(name)));
    this.#ring.setLayout({ owners: places, ids: names, n: run.setup.n, partitions: places.length });
    const majority = Math.floor(run.setup.n / 2) + 1;
    const { r, w } = run.setup.bucket === "linearizable" ? { r: majority, w: majority } : run.setup;
    this.#ring.show({ nodes, r, w }, colours);
    this.#ring.choose(partition);
  }
}

const sentenceOf = step => html("span", {}, ...step.parts.map((part, index) => index % 2 ? html("b.name", {}, part) : part));

function nodeCell(name, process, isOwner, colour) {
  const swatch = html("span.swatch", { "aria-hidden": "true" });
  swatch.style.background = colour;
  return html("span.node-name", {}, swatch, html("b", {}, name), isOwner && html("span.soft", {}, "owner"),
    process !== "running" && html(`span.state.${process === "paused" ? "suspect" : "down"}`, {}, RING_STATES[process]));
}

function copyCells(copy) {
  if (!copy) return ["", "", ""];
  const values = copy.values.length ? copy.values.map(value => html("code", {}, value)) : [html("i", {}, "tombstone")];
  const vector = Object.entries(copy.vector).map(([name, counter]) => `${name}:${counter}`).join(" ");
  const hidden = copy.hidden.map(value => html("div", {}, html("s", {}, html("code", {}, value))));
  const receipts = copy.receipts > 0 && html("div.soft", {}, `${copy.receipts} receipt${copy.receipts > 1 ? "s" : ""}`);
  const intent = copy.intent && html("span.soft", {}, ` intent: ${copy.intent.join()}`);
  return [html("div", {}, ...values, intent, ...hidden, receipts), vector, copy.hints.join(", ")];
}

/** Describe a node's opinions as in "c down", leaving out the nodes that it considers alive. */
function opinionsOf(observer, frame) {
  const members = frame.members[observer], others = Object.keys(frame.processes).filter(name => name !== observer);
  if (!members || !others.length) return "";
  const groups = new Map();
  for (const name of others) {
    const state = members[name] ?? "unknown";
    if (state !== "alive") groups.set(state, [...groups.get(state) ?? [], name]);
  }
  if (!groups.size) return html("span.soft", {}, "all alive");
  return html("div", {}, ...[...groups].map(([state, names]) =>
    html(`div.state.${state === "unknown" ? "suspect" : state}`, {}, `${names.join(", ")} ${state}`)));
}
