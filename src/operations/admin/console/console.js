// Shows the survey of console.json. All text enters the page as text nodes, never as markup.
/* global AbortSignal, document, fetch, performance, setInterval, setTimeout */
"use strict";

/**
 * The fields that the page uses. `paxos::admin::ClusterReport` describes them.
 * @typedef {{name: string, severity: string, cause: string, remedy: string}} Problem
 * @typedef {{role: string, release: string, connected: number[], room: string, stopped: ?string}} Status
 * @typedef {{status: Status, health: {ready: boolean, problems: Problem[]}, disk_free_bytes: ?number,
 *   memory_bytes: ?number, replicas: number, leads: number}} NodeReport
 * @typedef {{id: number, address: string, is_voter: boolean, is_connected: boolean,
 *   is_earlier_release: boolean, silence: ?string, round_trip_us: ?number, behind: ?number,
 *   known: ?{machine: number}, report: ?NodeReport}} Member
 * @typedef {{group: number, kind: string, voters: number[], is_unavailable: boolean, problem: string}} Group
 * @typedef {{proposed: number, applied: number, reads: number, commits: number, commit_us: number,
 *   elections: number}} Activity
 * @typedef {{cluster: ?string, replica: ?number, state: string, summary: string, leader: ?number,
 *   tolerates: ?number, members: Member[], groups: number, troubled_groups: Group[],
 *   backups: ?{interval_ms: number, age_ms: ?number}, history: Activity[]}} Survey
 * @typedef {{text: string, note?: string, tone?: string}} Value
 */

const REFRESH_MS = 1000;
const STALE_MS = 6000;
const PERIOD_SECONDS = 5;
const PERIODS = 120;
const UNKNOWN = { text: "\u2013" };

/** @type {Record<string, Value>} */
const STATES = {
  healthy: { text: "Healthy", tone: "good" },
  degraded: { text: "Degraded", tone: "warning" },
  unavailable: { text: "Unavailable", tone: "bad" },
  waiting: { text: "Not a member yet", tone: "warning" },
};

/** @type {Record<string, string>} */
const GROUP_PROBLEMS = {
  groups_unavailable: "no quorum",
  groups_under_replicated: "a voter is missing",
  group_no_leader: "no leader",
};

let surveyedAt = performance.now();

/** @param {string} id */
function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/** @param {string} tag @param {(Node | string)[]} children @param {string} [tone] */
function element(tag, children, tone) {
  const created = document.createElement(tag);
  created.append(...children);
  created.className = tone ?? "";
  return created;
}

/** @param {string} tag @param {Value} value */
function valueElement(tag, { text, note, tone }) {
  return element(tag, note ? [text, element("small", [note])] : [text], tone);
}

/**
 * Replaces an element's children, and hides its section if there are none. Equal content stays in
 * place, so that it can be selected and copied.
 * @param {string} id @param {(Node | string)[]} children
 */
function fill(id, children) {
  const target = byId(id);
  const next = /** @type {HTMLElement} */ (target.cloneNode());
  next.append(...children);
  if (!next.isEqualNode(target)) target.replaceChildren(...next.childNodes);

  const section = target.closest("section");
  if (section) section.hidden = children.length === 0;
}

/** @param {number} number @param {string} noun */
function count(number, noun) {
  return `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
}

/** @param {string} text */
function capitalize(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** @param {number} number */
function formatNumber(number) {
  return number.toLocaleString("en", { maximumFractionDigits: number < 10 ? 1 : 0 });
}

/** @param {number} millis */
function formatAge(millis) {
  const seconds = Math.floor(millis / 1000);
  if (seconds < 120) return count(seconds, "second");
  if (seconds < 7200) return count(Math.floor(seconds / 60), "minute");
  if (seconds < 172800) return count(Math.floor(seconds / 3600), "hour");
  return count(Math.floor(seconds / 86400), "day");
}

/** @param {number | null | undefined} bytes @returns {Value} */
function size(bytes) {
  if (typeof bytes !== "number") return UNKNOWN;
  const mebibytes = bytes / 2 ** 20;
  return { text: mebibytes < 1024 ? `${formatNumber(mebibytes)} MiB` : `${formatNumber(mebibytes / 1024)} GiB` };
}

/** @param {Member} member */
function isUp(member) {
  return member.report ? member.report.health.ready : member.is_earlier_release && member.is_connected;
}

/** @param {Survey} survey @returns {Value} */
function tolerance({ tolerates, members }) {
  if (tolerates === null) return { text: "Quorum lost", tone: "bad" };
  if (tolerates > 0) return { text: count(tolerates, "failure") };
  return { text: "No further failure", tone: members.length > 1 ? "warning" : undefined };
}

/** @param {Survey} survey @returns {Value} */
function backup({ backups }) {
  if (!backups) return { text: "None scheduled" };
  if (backups.age_ms === null) return { text: "None known", tone: "warning" };
  const tone = backups.age_ms > 2 * backups.interval_ms ? "warning" : undefined;
  return { text: `${formatAge(backups.age_ms)} ago`, tone };
}

/** @param {Survey} survey */
function facts(survey) {
  const { members, leader, groups } = survey;
  if (members.length === 0) return [];

  /** @type {[string, Value][]} */
  const values = [
    ["Survives now", tolerance(survey)],
    ["Members ready", { text: `${members.filter(isUp).length} of ${members.length}` }],
    ["Leader", leader === null ? { text: "None", tone: "bad" } : { text: `Replica ${leader}` }],
    ["Newest backup", backup(survey)],
  ];
  if (groups > 0) values.push(["Groups", { text: formatNumber(groups) }]);
  return values.map(([name, value]) => element("div", [element("dt", [name]), valueElement("dd", value)]));
}

/** Lists each problem once, with the members that have it. @param {Survey} survey */
function problems({ members }) {
  /** @type {Map<string, {problem: Problem, ids: number[]}>} */
  const merged = new Map();
  for (const { id, silence, report } of members) {
    const remedy = "start it or check its network. If it is gone for good, replace it";
    const silent = { name: "no_answer", severity: "unready", cause: silence ?? "", remedy };
    for (const problem of silence === null ? (report?.health.problems ?? []) : [silent]) {
      const key = JSON.stringify(problem);
      merged.set(key, { problem, ids: [...(merged.get(key)?.ids ?? []), id] });
    }
  }

  const isWarning = (/** @type {Problem} */ problem) => Number(problem.severity !== "unready");
  const sorted = [...merged.values()].sort((a, b) => isWarning(a.problem) - isWarning(b.problem));
  return sorted.map(({ problem, ids }) => {
    const title = `${ids.length === 1 ? "Replica" : "Replicas"} ${ids.join(", ")}: ${problem.name.replaceAll("_", " ")}`;
    const cause = element("p", [element("strong", [title]), element("br", []), capitalize(problem.cause)]);
    const remedy = element("p", [`Remedy: ${problem.remedy}`]);
    return element("li", [cause, remedy], isWarning(problem) ? "warning" : "bad");
  });
}

/** @param {string[]} labels @param {Value[][]} rows */
function table(labels, rows) {
  if (rows.length === 0) return [];

  const cell = (/** @type {Value} */ value, /** @type {number} */ column) => {
    const created = valueElement("td", value);
    created.dataset.label = labels[column];
    return created;
  };
  const head = element("tr", labels.map((label) => element("th", [label])));
  return [element("thead", [head]), element("tbody", rows.map((row) => element("tr", row.map(cell))))];
}

/** @param {Member} member @returns {Value} */
function condition({ silence, report, is_connected }) {
  if (silence !== null) return { text: "No answer", tone: "bad" };
  if (!report) return is_connected ? { text: "Connected" } : { text: "Not connected", tone: "bad" };
  if (report.status.stopped !== null) return { text: "Stopped", tone: "bad" };
  return report.health.ready ? { text: "Ready", tone: "good" } : { text: "Not ready", tone: "bad" };
}

/** @param {Member} member @param {Survey} survey @returns {Value} */
function links({ id, report }, { members }) {
  if (!report || members.length === 1) return UNKNOWN;
  const missing = members.map((other) => other.id).filter((other) => other !== id && !report.status.connected.includes(other));
  return missing.length === 0 ? { text: "All up" } : { text: `No link to ${missing.join(", ")}`, tone: "warning" };
}

/** @param {Member} member @param {Survey} survey @returns {Value[]} */
function memberRow(member, survey) {
  const { id, address, report, known, behind, round_trip_us } = member;
  const role = id === survey.leader ? "Leader" : member.is_voter ? "Voter" : "Observer";
  const release = report?.status.release ?? (member.is_earlier_release ? "0.1.4 or earlier" : UNKNOWN.text);
  const share = report ? { text: formatNumber(report.replicas), note: `leads ${formatNumber(report.leads)}` } : UNKNOWN;

  return [
    { text: `Replica ${id}`, note: address },
    condition(member),
    { text: role },
    links(member, survey),
    ...(survey.groups > 0 ? [share] : []),
    behind === null ? UNKNOWN : { text: count(behind, "slot") },
    round_trip_us === null ? UNKNOWN : { text: `${formatNumber(round_trip_us / 1000)} ms` },
    report?.status.room === "full" ? { text: "Full", tone: "bad" } : size(report?.disk_free_bytes),
    size(report?.memory_bytes),
    { text: release, note: known ? `level ${known.machine}` : undefined },
  ];
}

/** @param {Group} troubled @returns {Value[]} */
function groupRow({ group, kind, voters, is_unavailable, problem }) {
  const text = capitalize(GROUP_PROBLEMS[problem] ?? problem.replaceAll("_", " "));
  const state = { text, tone: is_unavailable ? "bad" : "warning" };
  return [{ text: String(group) }, { text: kind }, state, { text: voters.join(", ") }];
}

/** Draws one bar for each period. @param {string} title @param {number[]} values @param {string} headline @param {string} note */
function chart(title, values, headline, note) {
  const namespace = "http://www.w3.org/2000/svg";
  const highest = Math.max(...values) || 1;
  const bars = values.map((value, index) => `M${PERIODS - values.length + index} 1h1v${-value / highest}h-1z`);

  const path = document.createElementNS(namespace, "path");
  path.setAttribute("d", bars.join(""));
  const drawing = document.createElementNS(namespace, "svg");
  drawing.setAttribute("viewBox", `0 0 ${PERIODS} 1`);
  drawing.setAttribute("preserveAspectRatio", "none");
  drawing.setAttribute("aria-hidden", "true");
  drawing.append(path);

  const caption = element("figcaption", [element("span", [title]), element("b", [headline])]);
  return element("figure", [caption, drawing, element("small", [note])]);
}

/** @param {Survey} survey */
function charts({ history, groups }) {
  if (history.length === 0) return [];

  /** @param {string} title @param {string} unit @param {(period: Activity) => number} measure */
  const gauge = (title, unit, measure) => {
    const values = history.map(measure);
    const newest = values[values.length - 1];
    return chart(title, values, `${formatNumber(newest)}${unit}`, `Highest: ${formatNumber(Math.max(...values))}${unit}`);
  };
  const elections = history.map((period) => period.elections);
  const total = elections.reduce((sum, won) => sum + won, 0);

  // What a dead leader had proposed may be unknown, but the others have applied it.
  return [
    gauge("Writes", "/s", (period) => Math.max(period.proposed, period.applied) / PERIOD_SECONDS),
    gauge("Reads", "/s", (period) => period.reads / PERIOD_SECONDS),
    gauge("Mean commit time", " ms", (period) => period.commit_us / 1000 / (period.commits || 1)),
    chart("Leader changes", elections, formatNumber(total), groups > 0 ? "In all groups" : "Elections and transfers"),
  ];
}

/** @param {Survey} survey */
function show(survey) {
  const state = STATES[survey.state] ?? STATES.degraded;
  document.title = `${state.text} \u2013 cluster`;
  byId("verdict").className = state.tone ?? "";
  fill("state", [state.text]);
  fill("summary", [`${capitalize(survey.summary)}.`]);
  fill("origin", survey.cluster ? [`Cluster ${survey.cluster}, as replica ${survey.replica} finds it`] : []);

  const labels = ["Member", "State", "Role", "Links", ...(survey.groups > 0 ? ["Groups"] : [])];
  labels.push("Behind", "Round trip", "Disk free", "Memory", "Version");
  fill("facts", facts(survey));
  fill("problems", problems(survey));
  fill("members", table(labels, survey.members.map((member) => memberRow(member, survey))));
  fill("groups", table(["Group", "Kind", "Problem", "Voters"], survey.troubled_groups.map(groupRow)));
  fill("charts", charts(survey));
}

function showStaleness() {
  const age = performance.now() - surveyedAt;
  const banner = byId("stale");
  banner.hidden = age < STALE_MS || document.hidden;
  if (!banner.hidden) {
    banner.textContent = `This node does not answer, so the page is ${formatAge(age)} old. Try another member.`;
  }
}

async function refresh() {
  try {
    const response = await fetch("console.json", { signal: AbortSignal.timeout(STALE_MS) });
    const { age_ms, survey } = await response.json();
    show(survey);
    surveyedAt = performance.now() - age_ms;
  } catch {
    // The banner says so once the data is old.
  }

  showStaleness();
  setTimeout(refresh, REFRESH_MS);
}

setInterval(showStaleness, REFRESH_MS);
refresh();
