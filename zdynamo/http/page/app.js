// The dashboard's entry point. Passes events from the stream to the components.

import { Buckets } from "./buckets.js";
import { Charts } from "./charts.js";
import { coloursOf } from "./colours.js";
import { byId, setText } from "./dom.js";
import { Explorer } from "./explorer.js";
import { History } from "./history.js";
import { Nodes } from "./nodes.js";
import { Ring } from "./ring.js";
import { listen } from "./stream.js";
import { Activity } from "./activity.js";
import { plural } from "./format.js";

const history = new History();
const ring = new Ring(byId("ring"), byId("partition"), byId("legend"), byId("ring-about"));
const nodes = new Nodes(byId("nodes"), byId("nodes-about"), id => ring.highlight(id));
const activity = new Activity(byId("activity"), byId("notices"));
const charts = new Charts(byId("charts"), byId("charts-of"), history);
const explorer = new Explorer(byId("explorer"), partition => ring.choose(partition));
new Buckets(name => explorer.open(name));

listen({
  layout: layout => ring.setLayout(layout),
  snapshot: snapshot => {
    history.add(snapshot);
    const colours = coloursOf(snapshot.nodes);
    headline(snapshot);
    warnOfMajorities(snapshot.without_majority);
    warnOfZones(snapshot.zone_warning);
    ring.show(snapshot, colours);
    nodes.show(snapshot, colours);
    activity.show(snapshot);
    charts.show(snapshot.nodes);
  },
  silent: ({ error }) => warn(`The node that serves this dashboard does not respond: ${error}`, "no response"),
  connection: warn,
});

function warn(problem, label) {
  const banner = byId("banner"), pill = byId("connection");
  banner.hidden = !problem;
  setText(banner, problem || "");
  setText(pill, problem ? label : "live");
  pill.dataset.state = problem ? "lost" : "live";
  byId("live").classList.toggle("stale", Boolean(problem));
}

/** Show why linearizable buckets refuse requests, if they do. */
function warnOfMajorities({ down, incomplete } = {}) {
  const causes = [
    down && `Owners are down in ${plural(down, "partition")}: start them.`,
    incomplete &&
      `Too few owners have complete data in ${plural(incomplete, "partition")}: ` +
        "reattach any missing disks, then run zdynamo bucket recover.",
  ].filter(Boolean);
  byId("majority").hidden = !causes.length;
  setText(byId("majority"), causes.length ? ["Linearizable buckets lack a voting majority.", ...causes].join(" ") : "");
}

function warnOfZones(warning) {
  byId("zone-warning").hidden = !warning;
  setText(byId("zone-warning"), warning ? `Warning: ${warning}.` : "");
}

function headline(snapshot) {
  const alive = snapshot.nodes.filter(node => node.state === "alive").length;
  const differing = Object.keys(snapshot.agree).filter(name => !snapshot.agree[name]);
  const parts = [
    `${alive} of ${plural(snapshot.nodes.length, "node")} alive`,
    `layout ${snapshot.layout}`,
    differing.length ? `nodes disagree on ${differing.join(", ")}` : "all agree",
  ];
  setText(byId("headline"), parts.join(" · "));
  const source = snapshot.nodes.find(node => node.id === snapshot.seen_by);
  setText(byId("seen-by"), `Cluster ${snapshot.cluster}, as ${source ? source.name : snapshot.seen_by} sees it.`);
  const title = alive < snapshot.nodes.length ? `(${snapshot.nodes.length - alive} not alive) zdynamo` : "zdynamo";
  if (document.title !== title) document.title = title;
}
