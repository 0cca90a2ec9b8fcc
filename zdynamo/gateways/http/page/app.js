// The dashboard's entry point. Passes events from the stream to the components.

import { Availability } from "./availability.js";
import { Buckets } from "./buckets.js";
import { Charts } from "./charts.js";
import { coloursOf } from "./colours.js";
import { byId } from "./dom.js";
import { Explorer } from "./explorer.js";
import { History } from "./history.js";
import { Nodes } from "./nodes.js";
import { Ring } from "./ring.js";
import { listen } from "./stream.js";
import { Activity } from "./activity.js";
import { showLoss, showSummary, showTitle } from "./summary.js";

const history = new History();
const ring = new Ring(byId("ring"), byId("partition"), byId("legend"), byId("ring-about"));
const nodes = new Nodes(byId("nodes"), byId("nodes-about"), id => ring.highlight(id));
const activity = new Activity(byId("activity"), byId("notices"));
const charts = new Charts(byId("charts"), byId("charts-of"), history);
const explorer = new Explorer(byId("explorer"), partition => ring.choose(partition));
const buckets = new Buckets(name => explorer.open(name));

let layout = null, lastSnapshot = null;

listen({
  layout: newLayout => ring.setLayout(layout = newLayout),
  snapshot: snapshot => {
    lastSnapshot = snapshot;
    history.add(snapshot);
    showSummary(snapshot, new Availability(layout, snapshot));
    showNodes(snapshot);
    for (const part of [buckets, explorer]) part.retryAfterChange(conditionOf(snapshot));
    activity.show(snapshot);
    charts.show(snapshot.nodes);
  },
  lost: (problem, label) => {
    showLoss(problem, label, lastSnapshot);
    if (lastSnapshot) showNodes(withUnknownStates(lastSnapshot));
    for (const part of [buckets, explorer]) part.retryAfterChange("");
  },
  paused: () => showTitle("paused"),
});

function showNodes(snapshot) {
  const colours = coloursOf(snapshot.nodes);
  ring.show(snapshot, colours);
  nodes.show(snapshot, colours);
}

/** Return text that changes whenever a failed request may have become possible. */
function conditionOf({ nodes }) {
  return JSON.stringify(nodes.map(node => [node.id, node.state, node.error, !node.counters?.["partitions.recovering"]]));
}

/** Return an old snapshot that no longer claims to know which nodes are alive. */
function withUnknownStates(snapshot) {
  const unknown = snapshot.nodes.map(node => ({ ...node, state: "unknown", error: `was ${node.state}`, uptime_ms: null }));
  return { ...snapshot, isStale: true, nodes: unknown };
}
