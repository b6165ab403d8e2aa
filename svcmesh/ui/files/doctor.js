// The diagnostics dialog: the agent's problems, network tests and catalog consistency.

import { get } from "./api.js";
import { open } from "./actions.js";
import { h } from "./dom.js";
import { adviceLines, count, failure, noneReadable } from "./parts.js";
import { describeCause } from "./verdicts.js";

const SAME_ROWS_MAX = 5;

export function examine(context) {
  let found = null;
  open("Diagnostics", ({ close, redraw, lastError }) => {
    const start = async () => {
      try {
        const [doctor, consistency] = await Promise.all([
          get("/v1/agent/doctor"),
          get("/v1/agent/consistency"),
        ]);
        found = { doctor: doctor.value, consistency: consistency.value };
        redraw();
      } catch (error) {
        redraw(error);
      }
    };
    return h(
      "form",
      { method: "dialog", created: start },
      h("h2", "Diagnostics from this agent"),
      found
        ? report(context, found)
        : lastError
          ? failure(lastError)
          : h("p.about", { role: "status" }, "Testing the members. This takes up to 10 seconds."),
      h("div.actions", h("button", { onclick: close }, "Close")),
    );
  });
}

function report(context, { doctor, consistency }) {
  const unhealthy = doctor.Members.filter((one) => one.Tested && one.Problems.length);
  const untested = doctor.Members.filter((one) => !one.Tested);
  const failed = untested.filter((one) => one.Failed).length;
  const times = doctor.Members.map((one) => one.UdpRttMs).filter((ms) => ms !== null);
  return [
    h("h3", "Problems"),
    doctor.Problems.length
      ? h(
          "ul.findings",
          doctor.Problems.map((text, place) => problem(text, doctor.Details[place])),
        )
      : h("p.about", noneReadable(context, `None found by ${doctor.Node}`)),
    h("h3", "Network"),
    unhealthy.length
      ? h(
          "ul",
          grouped(unhealthy).map(([name, one]) => h("li", h("strong", name), ` ${one.Problems.join("; ")}`)),
        )
      : null,
    h(
      "p.about",
      times.length
        ? `${count(times.length, "member")} answered, the slowest after ${Math.max(...times)} ms.`
        : !doctor.HiddenMembers && (doctor.Members.length ? "No member answered." : "There is no other member."),
      doctor.HiddenMembers ? ` Your token cannot read ${count(doctor.HiddenMembers, "member")}.` : null,
      untested.length ? ` ${count(untested.length, "member")} not tested (${failed} failed).` : null,
    ),
    h("h3", "Catalog consistency"),
    agreement(consistency),
  ];
}

/** Render a problem. `line` is the agent's text for it: the subject first, and the advice last. */
function problem(line, { Text: text, Causes: causes = [], Advice: advice, ...details }) {
  const steps = advice ? h("p.advice", adviceLines(advice)) : null;
  if (!causes.length) return h("li", line.slice(0, line.length - advice.length), steps);
  // The agent's text does not name the failing checks.
  const { CauseCount: total, Clients: clients, ClientCount: clientCount } = details;
  const more = total - causes.reduce((sum, cause) => sum + cause.Count, 0);
  return h(
    "li",
    line.slice(0, line.indexOf(`${text} (`) + text.length),
    causes.map((cause) => h("p.output", describeCause(cause, cause.Text))),
    more > 0 && h("p.about", `and ${more} more`),
    clients.length > 0 &&
      h(
        "p.about",
        `Looked up by ${count(clientCount, "client")} since then: ${clients.join(", ")}`,
        clientCount > clients.length ? ` and ${clientCount - clients.length} more` : null,
      ),
    steps,
  );
}

/** Return [label, member] pairs. Many members with the same problem, apart from numbers, share one. */
function grouped(members) {
  const groups = Map.groupBy(members, (one) => one.Problems.join().replace(/[\da-f.:]*\d[\da-f.:]*/g, "#"));
  return [...groups.values()].flatMap((group) =>
    group.length > SAME_ROWS_MAX
      ? [[`${group[0].Node} and ${group.length - 1} more`, group[0]]]
      : group.map((one) => [one.Node, one]),
  );
}

/** Render one square per peer, colored by whether its catalog matches. */
function agreement({ Agrees: agrees, Peers: peers, Unreachable: unreachable }) {
  const compared = peers.filter((one) => one.Agrees !== null).length;
  const others = peers.length - compared + unreachable.length;
  const differing = peers.filter((one) => one.Agrees === false);
  const kind = (one) => (one.Agrees === null ? "unknown" : one.Agrees ? "healthy" : "outage");
  return h(
    "figure",
    h(
      "div.squares",
      { "aria-hidden": "true" },
      peers.map((one) => h("i", { class: kind(one), title: one.Node })),
    ),
    h(
      "figcaption",
      differing.length
        ? `${differing.map((one) => one.Node).join(", ")}: catalog differs from this agent's`
        : agrees
          ? `${count(compared, "peer")} compared, no differences`
          : "It is unknown whether this agent's catalog is current",
      others ? `; ${count(others, "agent")} not compared` : null,
    ),
  );
}
