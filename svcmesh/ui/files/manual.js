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
function resolve(dc, target) {
  if (/^(#|https?:)/.test(target)) return target;
  if (target.startsWith("images/")) return `/ui/assets/manual/${target}`;
  const [, page, anchor = ""] = /^([\w-]+)\.md(#.*)?$/.exec(target) ?? [];
  return page ? to(dc, "manual", [page]) + anchor : null;
}

const rendered = memoize((dc, text) =>
  h(
    "article.manual",
    markdown(text, (target) => resolve(dc, target)),
  ),
);

export function view(context, { text }) {
  return [
    pageOf(context) !== INDEX && h("p.contents", h("a.up", { href: to(context.dc, "manual") }, "‹ Manual")),
    rendered(context.dc, text),
  ];
}

export const errorView = (_, error) => [heading("Manual"), failure({ message: error.message })];
