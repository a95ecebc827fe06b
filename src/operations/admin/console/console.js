// Shows the survey of console.json. All text enters the page as text nodes, never as markup.
/* global AbortSignal, Element, Text, document, fetch, performance, setInterval, setTimeout */
"use strict";

/**
 * The fields that the page uses. `paxos::operations::admin::ClusterReport` describes them.
 * @typedef {{name: string, severity: string, cause: string, remedy: string}} Problem
 * @typedef {{role: string, release: string, build?: string, uptime_ms: number, room: string, stopped: ?string,
 *   links?: {peer: number, transport: string}[]}} Status
 * @typedef {{status: Status, health: {ready: boolean, problems: Problem[]}, disk_free_bytes: ?number,
 *   memory_bytes: ?number, replicas: number, leads: number, is_drained: boolean, transport: ?string}} NodeReport
 * @typedef {{to: number, works: boolean, is_pending: boolean, round_trip_us: ?number}} Link
 * @typedef {{id: number, address: string, is_voter: boolean, is_voting: boolean, is_connected: boolean,
 *   silence: ?string, round_trip_us: ?number, behind: ?number, awaits_copy: boolean,
 *   is_starting: boolean, replaced_by: ?number,
 *   known: ?{machine: number}, report: ?NodeReport, links: Link[],
 *   absence: ?{duration_ms: number, is_lower_bound: boolean}}} Member
 * @typedef {{group: number, kind: string, voters: number[], is_unavailable: boolean, problem: string}} Group
 * @typedef {{proposed: number, reads: number, commits: number, commit_us: number,
 *   commit_p99_us?: number, elections: number}} Activity
 * @typedef {{age_ms: number, what: string, cause: ?string}} ClusterEvent
 * @typedef {{cluster: ?string, replica: ?number, state: string, summary: string, leader: ?number,
 *   tolerates: ?number, members: Member[], groups: number, troubled_groups: Group[],
 *   backups: ?{interval_ms: number, age_ms: ?number}, history: Activity[], name: ?string,
 *   is_uncertain: boolean, events: ClusterEvent[]}} Survey
 * @typedef {{ids: number[], problem: Problem}} Card
 * @typedef {{text: string, note?: string, tone?: string}} Value
 */

const REFRESH_MS = 1000;
const STALE_MS = 6000;
/** A member that is back within this time has had an ordinary restart. */
const RESTART_MS = 10000;
const PERIOD_SECONDS = 5;
const PERIODS = 120;
const UNKNOWN = { text: "\u2013" };

/** @type {Record<string, Value>} */
const STATES = {
  healthy: { text: "Healthy", tone: "good" },
  degraded: { text: "Degraded, but serving", tone: "warning" },
  unavailable: { text: "Unavailable", tone: "bad" },
  waiting: { text: "Waiting", tone: "warning" },
};

/** @type {Record<string, string>} */
const GROUP_PROBLEMS = {
  groups_unavailable: "no quorum",
  groups_under_replicated: "a voter is missing",
  group_no_leader: "no leader",
};

/** What a member reports while another one is not ready, and while it lacks a link. */
const SHORTFALLS = ["groups_under_replicated"];
const CONSEQUENCES = [...SHORTFALLS, "groups_unavailable", "hosts_dead", "no_leader", "group_no_leader"];
const MISMATCH = "transport_mismatch";
/** The survey knows more about these than a single member does. */
const SURVEYED = [MISMATCH, "members_missing"];
/** A member is the slow one if its best link takes this many times as long as the best of all. */
const SLOWER = 4;

let surveyedAt = performance.now();
let hasFailed = false;
let shown = { state: "", cluster: "Cluster" };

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

/** Splits a text so that what it puts in backticks shows as code. @param {string} text */
function withCode(text) {
  return text.split(/`([^`]+)`/).map((part, index) => (index % 2 === 1 ? element("code", [part]) : part));
}

/** Replaces only the characters that differ. @param {Text} target @param {string} text */
function patchText(target, text) {
  const old = target.data;
  const shorter = Math.min(old.length, text.length);
  let start = 0;
  while (start < shorter && old[start] === text[start]) start += 1;
  let end = 0;
  while (start + end < shorter && old.at(-1 - end) === text.at(-1 - end)) end += 1;
  if (old !== text) target.replaceData(start, old.length - start - end, text.slice(start, text.length - end));
}

/** Names a card or a row, so that it keeps its nodes when others come and go. @param {HTMLElement} target @param {string} key */
function keyed(target, key) {
  target.dataset.key = key;
  return target;
}

/** @param {Node} node */
function keyOf(node) {
  return node instanceof Element ? node.getAttribute("data-key") : null;
}

/**
 * Gives `target` the content of `next`. It keeps its nodes, because replacing one ends a selection.
 * @param {Element} target @param {Element} next
 */
function patch(target, next) {
  const children = [...next.childNodes];
  const keys = children.map(keyOf);
  for (const old of [...target.childNodes]) if (!keys.includes(keyOf(old))) old.remove();

  children.forEach((child, index) => {
    const rest = [...target.childNodes].slice(index);
    const old = rest.find((node) => keyOf(node) === keys[index]);
    if (!old || old !== rest[0]) target.insertBefore(old ?? child, rest[0] ?? null);

    if (old instanceof Text && child instanceof Text) {
      patchText(old, child.data);
    } else if (old instanceof Element && child instanceof Element && old.tagName === child.tagName) {
      for (const name of old.getAttributeNames()) if (!child.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of child.attributes) old.setAttribute(name, value);
      patch(old, child);
    } else {
      old?.replaceWith(child);
    }
  });
  while (target.childNodes.length > children.length) target.lastChild?.remove();
}

/**
 * Sets an element's children, and hides its section if there are none.
 * @param {string} id @param {(Node | string)[]} children
 */
function fill(id, children) {
  const target = byId(id);
  patch(target, element("div", children));

  const section = target.closest("section");
  if (section) section.hidden = children.length === 0;
}

/** @param {number} number @param {string} noun */
function count(number, noun) {
  return `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
}

/** @param {number[]} ids */
function replicas(ids) {
  return `${ids.length === 1 ? "replica" : "replicas"} ${ids.join(", ")}`;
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
  return member.report ? member.report.health.ready : false;
}

/** @param {Survey} survey @returns {Value} */
function tolerance({ tolerates, members, is_uncertain }) {
  if (tolerates === null) return { text: is_uncertain ? "No quorum in reach" : "Quorum lost", tone: "bad" };
  const note = is_uncertain ? "as far as this node can tell" : undefined;
  if (tolerates > 0) return { text: count(tolerates, "failure"), note };
  return { text: "No further failure", note, tone: members.length > 1 ? "warning" : undefined };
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

  const onlyVoting = members.filter((member) => member.is_voting && member.report?.health.ready === false).length;
  const votingNote = onlyVoting > 0 ? `${onlyVoting} more only ${onlyVoting === 1 ? "votes" : "vote"}` : undefined;

  /** @type {[string, Value][]} */
  const values = [
    ["Survives now", tolerance(survey)],
    ["Members ready", { text: `${members.filter(isUp).length} of ${members.length}`, note: votingNote }],
    ["Leader", leader === null ? { text: "None", tone: "bad" } : { text: `Replica ${leader}` }],
    ["Newest backup", backup(survey)],
  ];
  if (groups > 0) values.push(["Groups", { text: formatNumber(groups) }]);
  return values.map(([name, value]) => element("div", [element("dt", [name]), valueElement("dd", value)]));
}

/** @param {Member} member */
function downtime({ absence, is_starting, replaced_by }) {
  // The absence includes the time before the start or the replacement began.
  if (is_starting || replaced_by !== null) return undefined;
  return absence ? `for ${absence.is_lower_bound ? "at least " : ""}${formatAge(absence.duration_ms)}` : undefined;
}

/** Returns the members to which its link is broken, and not just new. @param {Member} member */
function cutFrom({ links }) {
  return links.filter((link) => !link.works && !link.is_pending).map((link) => link.to);
}

/** A member can be replaced only while there is a quorum. @param {Member} member @param {Survey} survey */
function remedyForSilence({ links, absence }, { leader, tolerates, troubled_groups }) {
  if (links.some((link) => link.works)) return "if it is restarting, wait. If it lasts, check its load and its log";
  if (!absence || absence.duration_ms < RESTART_MS) return "if it is restarting, wait";
  const first = "start it or check its network";
  if (leader === null && tolerates !== null) return first;
  if (leader === null) return `${first}. Only if a majority is gone for good, see \`paxosctl recover\``;
  const hasLostGroup = troubled_groups.some((group) => group.problem === "groups_unavailable");
  return `${first}. If it is gone for good, ${hasLostGroup ? "see `paxosctl recover-groups`" : "replace it"}`;
}

/** Says why a member has sent no report. @param {Member} member @param {Survey} survey @returns {Problem} */
function silenceProblem(member, survey) {
  const silence = member.silence ?? "";
  if (member.replaced_by !== null) {
    const remedy = `none. It is removed once replica ${member.replaced_by} has caught up`;
    return { name: "being_replaced", severity: "warning", cause: silence, remedy };
  }
  if (member.is_starting) {
    const remedy = "wait. If it lasts, that node's console and log say what it is doing";
    return { name: "starting", severity: "warning", cause: silence, remedy };
  }

  const cause = member.absence ? `unreachable ${downtime(member)}: ${silence}` : silence;
  return { name: "no_answer", severity: "unready", cause, remedy: remedyForSilence(member, survey) };
}

/** Blames the member with the most broken links, or both ends of a single one. @param {Member[]} answered */
function linkCards(answered) {
  /** @type {Card[]} */
  const cards = [];
  const left = new Set(answered.map((member) => member.id));
  for (const member of [...answered].sort((a, b) => cutFrom(b).length - cutFrom(a).length)) {
    left.delete(member.id);
    const others = cutFrom(member).filter((id) => left.has(id));
    if (others.length === 0) continue;

    const cause = `replica ${member.id} runs, but has no link to ${others.map((id) => `replica ${id}`).join(" or ")}`;
    const remedy = "check the firewall and the routes between them, in both directions";
    const ids = others.length === 1 ? [member.id, ...others] : [member.id];
    cards.push({ ids, problem: { name: "no_link", severity: "warning", cause, remedy } });
  }
  return cards;
}

/** Returns the members that are far from all others. @param {Member[]} members */
function distant(members) {
  const nearest = members.map(({ links }) => Math.min(...links.map((link) => link.round_trip_us ?? Infinity)));
  const measured = nearest.filter(Number.isFinite);
  const limit = Math.max(Math.min(...measured) * SLOWER, Math.max(...measured) / SLOWER);
  return members.filter((_, index) => Number.isFinite(nearest[index]) && nearest[index] > limit).map(({ id }) => id);
}

/** Says which members use which transport, if they differ. @param {Member[]} members */
function transportSplit(members) {
  const names = [...new Set(members.flatMap(({ report }) => report?.transport ?? []))];
  const users = (/** @type {string} */ name) => members.filter(({ report }) => report?.transport === name);
  const parts = names.map((name) => `${name} on ${replicas(users(name).map(({ id }) => id))}`);
  return names.length > 1 ? `the transports differ: ${parts.join("; ")}` : undefined;
}

/** Returns the one card for both sides of a switch of transports. @param {Member[]} members @returns {Card[]} */
function transportCards(members) {
  const warnings = members.flatMap(({ id, report }) =>
    (report?.health.problems ?? []).filter(({ name }) => name === MISMATCH).map((problem) => ({ id, problem })));
  if (warnings.length === 0) return [];

  const cause = transportSplit(members) ?? warnings.map(({ id, problem }) => `replica ${id} says: ${problem.cause}`).join("; ");
  return [{ ids: warnings.map(({ id }) => id), problem: { ...warnings[0].problem, cause } }];
}

/** Returns one card for each cause, without the problems that only follow from it. @param {Survey} survey */
function causes(survey) {
  const { members } = survey;
  const cards = [...linkCards(members.filter((member) => member.silence === null)), ...transportCards(members)];
  const own = (/** @type {Member} */ { report }) => report?.health.problems ?? [];
  const isNew = (/** @type {Member} */ { report }) => report !== null && report.status.uptime_ms < RESTART_MS;
  const isSettled = members.every((member) => isUp(member) && !isNew(member));
  const far = distant(members);

  for (const member of members) {
    if (member.silence !== null) cards.push({ ids: [member.id], problem: silenceProblem(member, survey) });

    const lacksLinks = isNew(member) || member.links.some((link) => !link.works);
    const explained = [...SURVEYED, ...(lacksLinks ? CONSEQUENCES : isSettled ? [] : SHORTFALLS)];
    for (const problem of own(member).filter(({ name }) => !explained.includes(name))) {
      const isSlowness = problem.name === "slow_network";
      const ids = isSlowness && far.length > 0 ? far : [member.id];
      const key = (/** @type {Problem} */ of) => (isSlowness ? of.name : JSON.stringify(of));
      const known = cards.find((card) => key(card.problem) === key(problem));
      if (!known) cards.push({ ids, problem });
      else Object.assign(known, { ids: [...new Set([...known.ids, ...ids])] }, far.includes(member.id) ? {} : { problem });
    }
  }
  return cards;
}

/** @param {Survey} survey */
function problems(survey) {
  const isWarning = (/** @type {Problem} */ problem) => Number(problem.severity !== "unready");
  const sorted = causes(survey).sort((a, b) => isWarning(a.problem) - isWarning(b.problem));
  return sorted.map(({ problem, ids }) => {
    const title = `${capitalize(replicas(ids))}: ${problem.name.replaceAll("_", " ")}`;
    const cause = element("p", [element("strong", [title]), element("br", []), ...withCode(capitalize(problem.cause))]);
    const remedy = element("p", withCode(`Remedy: ${problem.remedy}`));
    return keyed(element("li", [cause, remedy], isWarning(problem) ? "warning" : "bad"), `${problem.name} ${ids[0]}`);
  });
}

/** @param {string[]} labels @param {Value[][]} rows @param {number} [keyColumn] The column that tells the rows apart. */
function table(labels, rows, keyColumn = 0) {
  if (rows.length === 0) return [];

  const cell = (/** @type {Value} */ value, /** @type {number} */ column) => {
    const created = valueElement("td", value);
    created.dataset.label = labels[column];
    return created;
  };
  const head = element("tr", labels.map((label) => element("th", [label])));
  const body = rows.map((row) => keyed(element("tr", row.map(cell)), row[keyColumn].text));
  return [element("thead", [head]), element("tbody", body)];
}

/** @param {Member} member @returns {Value} */
function condition({ silence, report, is_connected, is_voting, is_starting, replaced_by }) {
  if (silence !== null && replaced_by !== null) return { text: "Being replaced", tone: "warning" };
  if (is_starting) return { text: "Starting", tone: "warning" };
  if (silence !== null) return { text: "No answer", tone: "bad" };
  if (!report) return is_connected ? { text: "Connected" } : { text: "Not connected", tone: "bad" };
  if (report.status.stopped !== null) return { text: "Stopped", tone: "bad" };
  if (report.health.ready) return { text: "Ready", tone: "good" };
  return { text: is_voting ? "Not ready, but votes" : "Not ready", tone: "bad" };
}

/** Says what the member's links run on. @param {Member} member */
function transports({ report }) {
  const all = report?.status.links ?? [];
  const names = [...new Set(all.map((link) => link.transport))];
  if (names.length < 2) return names.map((name) => `on ${name}`)[0];

  const peers = (/** @type {string} */ name) => all.filter((link) => link.transport === name).map((link) => link.peer);
  return names.map((name) => `${name} to ${peers(name).join(", ")}`).join("; ");
}

/** @param {Member} member @returns {Value} */
function links(member) {
  if (member.links.length === 0) return UNKNOWN;
  const missing = cutFrom(member);
  const note = transports(member);
  if (missing.length > 0) return { text: `No link to ${missing.join(", ")}`, note, tone: "warning" };

  const pending = member.links.filter((link) => link.is_pending).map((link) => link.to);
  return { text: pending.length > 0 ? `Connecting to ${pending.join(", ")}` : "All up", note };
}

/** @param {Member} member @returns {Value} */
function lag({ behind, awaits_copy, report }) {
  if (awaits_copy && report) return { text: "Copying the state" };
  return behind === null ? UNKNOWN : { text: count(behind, "slot") };
}

/** @param {Member} member @param {Survey} survey @returns {Value[]} */
function memberRow(member, survey) {
  const { id, address, report, known, round_trip_us } = member;
  const role = id === survey.leader ? "Leader" : member.is_voter ? "Voter" : "Observer";
  const release = report?.status.release ?? UNKNOWN.text;
  const share = report ? { text: formatNumber(report.replicas), note: `leads ${formatNumber(report.leads)}` } : UNKNOWN;

  return [
    { text: `Replica ${id}`, note: address },
    { ...condition(member), note: report ? `up for ${formatAge(report.status.uptime_ms)}` : downtime(member) },
    report?.is_drained ? { text: role, note: "drained", tone: "warning" } : { text: role },
    { text: report?.transport ?? UNKNOWN.text },
    links(member),
    ...(survey.groups > 0 ? [share] : []),
    lag(member),
    round_trip_us === null ? UNKNOWN : { text: `${formatNumber(round_trip_us / 1000)} ms` },
    report?.status.room === "full" ? { text: "Full", tone: "bad" } : size(report?.disk_free_bytes),
    size(report?.memory_bytes),
    { text: release, note: known ? `level ${known.machine}` : undefined },
    { text: report?.status.build ?? UNKNOWN.text },
  ];
}

/** @param {Group} troubled @returns {Value[]} */
function groupRow({ group, kind, voters, is_unavailable, problem }) {
  const text = capitalize(GROUP_PROBLEMS[problem] ?? problem.replaceAll("_", " "));
  const state = { text, tone: is_unavailable ? "bad" : "warning" };
  return [{ text: String(group) }, { text: kind }, state, { text: voters.join(", ") }];
}

/** @param {ClusterEvent} event @returns {Value[]} */
function eventRow({ age_ms, what, cause }) {
  return [{ text: `${formatAge(age_ms)} ago` }, { text: capitalize(what) }, cause ? { text: capitalize(cause) } : UNKNOWN];
}

/** Labels the start, the middle and the end of the charts, by the viewer's clock. */
function timeAxis() {
  const labels = [PERIODS, PERIODS / 2, 0].map((periods) => {
    const time = new Date(Date.now() - periods * PERIOD_SECONDS * 1000);
    return element("span", [time.toLocaleTimeString([], { hour: "2-digit", minute: "2-digit", hourCycle: "h23" })]);
  });
  return element("small", labels, "axis");
}

/**
 * Draws one bar for each period that has a value. The last series is in front.
 * @param {string} title @param {(?number)[][]} series @param {string} headline @param {string} note
 */
function chart(title, series, headline, note) {
  const namespace = "http://www.w3.org/2000/svg";
  const highest = Math.max(...series.flat().map(Number)) || 1;
  const paths = series.map((values, layer) => {
    const first = PERIODS - values.length;
    const bars = values.map((value, index) => (value === null ? "" : `M${first + index} 1h1v${-value / highest}h-1z`));
    const path = document.createElementNS(namespace, "path");
    path.setAttribute("d", bars.join(""));
    path.classList.toggle("behind", layer < series.length - 1);
    return path;
  });

  const drawing = document.createElementNS(namespace, "svg");
  drawing.setAttribute("viewBox", `0 0 ${PERIODS} 1`);
  drawing.setAttribute("preserveAspectRatio", "none");
  drawing.setAttribute("aria-hidden", "true");
  drawing.append(...paths);

  const caption = element("figcaption", [element("span", [title]), element("b", [headline])]);
  return element("figure", [caption, drawing, timeAxis(), element("small", [note])]);
}

/** A period without commits has no commit time. @param {Activity[]} history */
function commitChart(history) {
  const means = history.map(({ commits, commit_us }) => (commits > 0 ? commit_us / commits : null));
  const tails = history.map((period) => period.commit_p99_us ?? null);
  const time = (/** @type {number | null | undefined} */ micros) =>
    micros ? `${(micros / 1000).toLocaleString("en", { maximumSignificantDigits: 2 })} ms` : UNKNOWN.text;
  const note = `p99 (pale): ${time(tails.at(-1))}, highest ${time(Math.max(...tails.map(Number)))}`;
  return chart("Mean commit time", [tails, means], time(means.at(-1)), note);
}

/** @param {Survey} survey */
function charts({ history, groups }) {
  if (history.length === 0) return [];

  /** @param {string} title @param {string} unit @param {(period: Activity) => number} measure */
  const gauge = (title, unit, measure) => {
    const values = history.map(measure);
    const newest = values[values.length - 1];
    return chart(title, [values], `${formatNumber(newest)}${unit}`, `Highest: ${formatNumber(Math.max(...values))}${unit}`);
  };
  const elections = history.map((period) => period.elections);
  const total = elections.reduce((sum, won) => sum + won, 0);

  return [
    gauge("Log commands", "/s", (period) => period.proposed / PERIOD_SECONDS),
    gauge("Read queries", "/s", (period) => period.reads / PERIOD_SECONDS),
    commitChart(history),
    chart("Leader changes", [elections], formatNumber(total), groups > 0 ? "In all groups" : "Elections and transfers"),
  ];
}

/** @param {Survey} survey */
function show(survey) {
  const state = STATES[survey.state] ?? STATES.degraded;
  shown = { state: state.text, cluster: survey.name ?? `Cluster ${survey.cluster?.slice(0, 8) ?? ""}`.trim() };
  fill("name", [shown.cluster]);
  byId("verdict").className = state.tone ?? "";
  fill("state", [state.text]);
  fill("summary", withCode(`${capitalize(survey.summary)}.`));
  fill("origin", survey.cluster ? [`Cluster ${survey.cluster}, as replica ${survey.replica} finds it`] : []);

  const labels = ["Member", "State", "Role", "Transport", "Links", ...(survey.groups > 0 ? ["Groups"] : [])];
  labels.push("Behind", "Round trip", "Disk free", "Memory", "Version", "Build");
  fill("facts", facts(survey));
  fill("problems", problems(survey));
  fill("members", table(labels, survey.members.map((member) => memberRow(member, survey))));
  fill("groups", table(["Group", "Kind", "Problem", "Voters"], survey.troubled_groups.map(groupRow)));
  fill("charts", charts(survey));
  fill("events", table(["When", "Event", "Cause"], survey.events.map(eventRow), 1));
}

function showStaleness() {
  const age = performance.now() - surveyedAt;
  // A browser may run a hidden tab's timers only once a minute, so age alone does not show a failure.
  const isStale = age >= STALE_MS && (hasFailed || !document.hidden);
  const state = isStale ? `Stale for ${formatAge(age)}` : shown.state;
  if (state) document.title = `${state} \u2013 ${shown.cluster}`;

  const banner = byId("stale");
  banner.hidden = !isStale;
  if (!banner.hidden) {
    fill("stale", [`This node does not answer, so the page is ${formatAge(age)} old. Try another member.`]);
  }
}

async function refresh() {
  try {
    const response = await fetch("console.json", { signal: AbortSignal.timeout(STALE_MS) });
    const { age_ms, survey } = await response.json();
    show(survey);
    surveyedAt = performance.now() - age_ms;
    hasFailed = false;
  } catch {
    hasFailed = true;
  }

  showStaleness();
  setTimeout(refresh, REFRESH_MS);
}

setInterval(showStaleness, REFRESH_MS);
refresh();
