// The drawing of the nodes, their links, the clients and the messages in flight.

import { svg } from "./page/dom.js";

const RADIUS = 24;
const CAPTION_WIDTH_MAX = 150;  // The table shows whole values.

/** List every link of a frame. Its `fault` is "cut", "slow" or empty. */
export function linksOf(frame) {
  const names = Object.keys(frame.processes);
  return names.flatMap((one, index) => names.slice(index + 1).map(other => {
    const delayMs = frame.links.find(link => link[0] === one && link[1] === other)?.[2];
    return { one, other, delayMs, fault: delayMs === undefined ? "" : delayMs === null ? "cut" : "slow" };
  }));
}

export class Stage {
  #scene = svg("g", { "aria-hidden": "true" });
  #flights = svg("g", { "aria-hidden": "true" });
  #places = new Map();
  #sharedClient = null;  // The place of the only client, if it fails over. Otherwise each client is beside its node.
  #element;

  constructor(element) {
    this.#element = element;
    element.append(this.#scene, this.#flights);
  }

  get places() { return this.#places; }

  /** Reserve a place for every node of the run, so that none moves when another joins. */
  arrange(names, hasFailover) {
    this.#sharedClient = hasFailover ? { x: 0, y: names.length > 2 ? 12 : -105 } : null;
    this.#places = new Map(names.map((name, index) => {
      const angle = 2 * Math.PI * index / names.length - (names.length % 2 ? 0 : Math.PI / names.length);
      return [name, { x: 190 * Math.sin(angle), y: names.length === 1 ? 0 : -122 * Math.cos(angle) + (names.length % 2) * 12 }];
    }));
    this.#element.setAttribute("viewBox", names.length > 2 ? "-280 -180 560 360" : "-280 -125 560 200");
  }

  /** Draw a frame, with the copies of one key and a client beside each node in `clients`. */
  show(frame, copies, clients, colours) {
    const names = Object.keys(frame.processes);
    const links = linksOf(frame).map(link => this.#link(link));
    const boxes = this.#sharedClient ? [this.#client(this.#sharedClient)]
      : clients.map(name => this.#client(this.#clientPlace(name), this.#places.get(name)));
    this.#scene.replaceChildren(...links, ...boxes,
      ...names.map(name => this.#node(name, frame.processes[name], copies[name], colours.get(name))));
    this.#scene.querySelectorAll(".node .caption").forEach(shorten);
  }

  /** Draw the messages that are in flight at a time, which may be fractional. */
  showFlights(flights, timeMs) {
    const flying = flights.filter(({ sent_ms, arrives_ms }) => sent_ms <= timeMs && timeMs < arrives_ms);
    const lanes = new Map();  // Messages in the same direction share an arrow, so that their labels do not overlap.
    for (const flight of flying) {
      const lane = `${flight.sender} ${flight.target} ${flight.is_lost}`;
      lanes.set(lane, [...lanes.get(lane) ?? [], flight]);
    }
    this.#flights.replaceChildren(...[...lanes.values()].map(lane =>
      this.#flight({ ...lane[0], label: [...new Set(lane.map(flight => flight.label))].join(", ") }, timeMs)));
  }

  #link({ one, other, fault, delayMs }) {
    const [from, to] = [this.#places.get(one), this.#places.get(other)];
    return svg("g", { "data-link": `${one}-${other}` },
      svg("line", { x1: from.x, y1: from.y, x2: to.x, y2: to.y, class: `link ${fault}` }),
      fault && svg("text", { ...between(from, to, 0.5), class: `caption ${fault}` }, fault === "cut" ? "✕" : `${delayMs} ms`));
  }

  #node(name, process, copy, colour) {
    const place = this.#places.get(name), side = place.y < -1 ? -1 : 1;
    const stored = !copy ? "" : copy.values.length > 1 ? `${copy.values.length} versions` : copy.values[0] ?? "tombstone";
    const state = { stopped: "down", paused: "paused" }[process];
    const notes = [[process, state], ["hint", copy?.hints.length && `hint for ${copy.hints.join(", ")}`], ["receipt", copy?.receipts && "receipt"],
      ["hint", copy?.intent && `intent: ${copy.intent.join()}`]];
    const captions = [["stored", stored], notes.find(([, text]) => text) ?? []];  // There is space for one note.
    return svg("g", { class: `node ${process}`, transform: translate(place), "data-node": name },
      svg("circle", { r: RADIUS, stroke: colour }), svg("text", { class: "name" }, name),
      ...captions.filter(([, text]) => text).map(([kind, text], line) =>
        svg("text", { y: side * (RADIUS + 14 + 17 * line), class: `caption ${kind}` }, text)));
  }

  #clientPlace(name) {
    if (this.#sharedClient) return this.#sharedClient;
    const { x, y } = this.#places.get(name);
    const outwards = x < -1 ? -1 : 1, isAtEdge = Math.abs(x) > 150;
    const spread = this.#places.size === 6 ? 1.45 : 1;  // Makes space for the clients of the nodes at the edges.
    return { x: outwards * Math.min(Math.abs(x) + 150, 246), y: isAtEdge ? y + (y < -1 ? 105 : -105) : y * spread };
  }

  #client(place, node = place) {
    return svg("g", { class: "client", transform: translate(place) }, svg("line", { x2: node.x - place.x, y2: node.y - place.y }),
      svg("rect", { x: -28, y: -14, width: 56, height: 28, rx: 5 }), svg("text", {}, "client"));
  }

  #flight({ sender, target, label, is_lost: isLost, sent_ms: sentMs, arrives_ms: arrivesMs }, timeMs) {
    const from = this.#places.get(sender) ?? this.#clientPlace(target), to = this.#places.get(target) ?? this.#clientPlace(sender);
    const length = Math.hypot(to.x - from.x, to.y - from.y), margin = (RADIUS + 8) / length;
    const [start, end] = [between(from, to, margin), between(from, to, isLost ? 0.72 : 1 - margin)];
    const across = { x: (from.y - to.y) / length, y: (to.x - from.x) / length };
    const barb = side => {
      const base = between(end, from, 9 / Math.hypot(end.x - from.x, end.y - from.y));
      return `${base.x + side * 5 * across.x} ${base.y + side * 5 * across.y}`;
    };
    const text = isLost ? `${label} ✕` : label, width = 8 * text.length + 14;
    const progress = (timeMs - sentMs) / (arrivesMs - sentMs);
    const { x, y } = between(start, end, 0.35 + 0.55 * progress);
    // Each direction has its own lane, so that a response does not cover a request.
    return svg("g", { class: `flight${isLost ? " lost" : ""}`, transform: translate({ x: 11 * across.x, y: 11 * across.y }) },
      svg("path", { d: `M${start.x} ${start.y}L${end.x} ${end.y}M${barb(1)}L${end.x} ${end.y}L${barb(-1)}` }),
      svg("g", { transform: translate({ x: x + across.x * (width / 2 - 10), y }) },
        svg("rect", { x: -width / 2, y: -10, width, height: 20, rx: 10 }), svg("text", {}, text)));
  }
}

const between = (from, to, share) => ({ x: from.x + (to.x - from.x) * share, y: from.y + (to.y - from.y) * share });
const translate = ({ x, y }) => `translate(${x} ${y})`;

/** Cut a drawn caption until it fits. Its width depends on the characters, and on the font size of the screen. */
function shorten(caption) {
  const characters = [...caption.textContent];
  for (let width; (width = caption.getComputedTextLength()) > CAPTION_WIDTH_MAX;) {
    characters.length = Math.floor(characters.length * CAPTION_WIDTH_MAX / width);
    caption.textContent = `${characters.join("")}…`;
  }
}
