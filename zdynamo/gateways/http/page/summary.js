// The top of the dashboard: its title, headline, connection and banners.

import { byId, html, setText } from "./dom.js";
import { plural } from "./format.js";
import { dashboardLink, hasDashboard } from "./nodes.js";

const SUGGESTED_MAX = 5;  // The most dashboards of other nodes that a banner links to.

/** Summarize a current snapshot. */
export function showSummary(snapshot, availability) {
  const { nodes } = snapshot, alive = nodes.filter(node => node.state === "alive").length;
  const differing = Object.keys(snapshot.agree).filter(name => !snapshot.agree[name]);
  const responding = nodes.filter(node => node.uptime_ms !== null).length;  // Only these have been compared.
  const agreeing = responding === nodes.length ? "all agree" : responding > 1 && `the ${responding} that respond agree`;
  const agreement = differing.length ? `nodes disagree on ${differing.join(", ")}` : agreeing;
  const facts = [`${alive} of ${plural(nodes.length, "node")} alive`, `layout ${snapshot.layout}`, agreement];
  showConnection("live", "live");
  setText(byId("headline"), facts.filter(Boolean).join(" · "));
  showTitle(alive < nodes.length ? `${nodes.length - alive} not alive` : "");
  const source = nodes.find(node => node.id === snapshot.seen_by);
  setText(byId("seen-by"), `Cluster ${snapshot.cluster}, as ${source ? source.name : snapshot.seen_by} sees it.`);

  const { sentences, isFailing } = availability.describe();
  const mayBeCutOff = 2 * alive <= nodes.length;  // The other nodes may be running, and serving their clients.
  showBanner("outage", sentences, mayBeCutOff ? otherNodes(snapshot) : [], "If the network has split, another node may see more:");
  byId("outage").classList.toggle("mild", !isFailing);
  showBanner("majority", describeMajorities(snapshot.without_majority));
  showBanner("banner", []);
}

/** Report that no snapshots arrive, and withdraw the claims of the last one, which is null if there was none. */
export function showLoss(problem, label, snapshot) {
  showConnection("lost", label);
  setText(byId("headline"), "The state of the cluster is unknown");
  showTitle(label);
  for (const id of ["outage", "majority"]) showBanner(id, []);
  if (!snapshot) return showBanner("banner", [problem]);
  const candidates = otherNodes(snapshot).filter(node => node.state !== "down");
  showBanner("banner", [problem, "The dimmed parts are out of date."], candidates, "The cluster may still work. Try another node:");
}

export function showTitle(remark) {
  const title = remark ? `(${remark}) zdynamo` : "zdynamo";
  if (document.title !== title) document.title = title;
}

function showConnection(state, label) {
  setText(byId("connection"), label);
  byId("connection").dataset.state = state;
  byId("live").classList.toggle("stale", state === "lost");
}

const otherNodes = ({ nodes, seen_by: seenBy }) => nodes.filter(node => node.id !== seenBy && hasDashboard(node));

/** Show sentences, or hide the banner if there are none. Links to the dashboards of `nodes` follow the `advice`. */
function showBanner(id, sentences, nodes = [], advice = "") {
  const links = nodes.slice(0, SUGGESTED_MAX).flatMap((node, index) => [index ? ", " : ` ${advice} `, dashboardLink(node)]);
  const content = html("span", {}, sentences.join(" "), ...links), banner = byId(id);
  banner.hidden = !sentences.length;
  if (!content.isEqualNode(banner.firstChild)) banner.replaceChildren(content);  // An alert is read aloud whenever it changes.
}

/** Return the reasons why linearizable buckets refuse requests, if they do. */
function describeMajorities({ down, incomplete } = {}) {
  return [
    (down || incomplete) && "Linearizable buckets lack a voting majority.",
    down && `Owners are down in ${plural(down, "partition")}: start them.`,
    incomplete &&
      `Too few owners have complete data in ${plural(incomplete, "partition")}: ` +
        "reattach any missing disks, then run zdynamo bucket recover.",
  ].filter(Boolean);
}
