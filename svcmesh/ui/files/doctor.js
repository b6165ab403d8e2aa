// The diagnostics dialog: the agent's problems, network tests and catalog consistency.

import { get } from "./api.js";
import { open } from "./actions.js";
import { h } from "./dom.js";
import { adviceLines, count, failure } from "./parts.js";

const SAME_ROWS_MAX = 5;

export function examine() {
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
        ? report(found)
        : lastError
          ? failure(lastError)
          : h("p.about", { role: "status" }, "Testing the members. This takes up to 10 seconds."),
      h("div.actions", h("button", { onclick: close }, "Close")),
    );
  });
}

function report({ doctor, consistency }) {
  const unhealthy = doctor.Members.filter((one) => one.Tested && one.Problems.length);
  const untested = doctor.Members.filter((one) => !one.Tested);
  const failed = untested.filter((one) => one.Failed).length;
  const times = doctor.Members.map((one) => one.UdpRttMs).filter((ms) => ms !== null);
  return [
    h("h3", "Problems"),
    doctor.Problems.length
      ? h(
          "ul",
          doctor.Problems.map((text, place) => problem(text, doctor.Details[place].Advice)),
        )
      : h("p.about", `None found by ${doctor.Node}.`),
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
        : "No member answered.",
      untested.length ? ` ${count(untested.length, "member")} not tested (${failed} failed).` : null,
    ),
    h("h3", "Catalog consistency"),
    agreement(consistency),
  ];
}

/** Render a problem, whose `text` ends with its `advice`. The rest can quote a check, so it stays as it is. */
function problem(text, advice) {
  const finding = text.slice(0, text.length - advice.length);
  return h("li", finding, advice ? h("p.advice", adviceLines(advice)) : null);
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
