// A page of the manual that is installed with the agent.

import { path } from "./api.js";
import { h } from "./dom.js";
import { memoize } from "./list.js";
import { markdown } from "./markdown.js";
import { decode } from "./names.js";
import { failure, heading } from "./parts.js";
import { to } from "./router.js";

const INDEX = "README";
const pageOf = ({ rest }) => decode(rest[0] || INDEX);

export const title = (_, values) => /^# (.*)/m.exec(values?.text ?? "")?.[1] ?? "Manual";

export const sources = (context) => ({ text: { at: path`/ui/assets/manual/${pageOf(context)}.md` } });

/** Return the URL of a link's target. The agent serves only the manual, not the files around it. */
function resolve(dc, current, target) {
  if (/^(#|https?:)/.test(target)) return target;
  // Every page except the index is in a folder, which its address omits.
  const inManual = current === INDEX ? target : target.replace(/^\.\.\//, "");
  if (inManual.startsWith("images/")) return `/ui/assets/manual/${inManual}`;
  const [, page, anchor = ""] = /^(?:\w+\/)?([\w.-]+)\.md(#.*)?$/.exec(inManual) ?? [];
  return page ? to(dc, "manual", [page]) + anchor : null;
}

const rendered = memoize((dc, page, text) =>
  h(
    "article.manual",
    markdown(text, (target) => resolve(dc, page, target)),
  ),
);

export function view(context, { text }) {
  return [
    pageOf(context) !== INDEX && h("p.contents", h("a.up", { href: to(context.dc, "manual") }, "‹ Manual")),
    rendered(context.dc, pageOf(context), text),
  ];
}

export const errorView = (_, error) => [heading("Manual"), failure({ message: error.message })];
