// A page of the manual that is installed with the agent.

import { path } from "./api.js";
import { h } from "./dom.js";
import { memoize } from "./list.js";
import { markdown } from "./markdown.js";
import { decode } from "./names.js";
import { failure, heading } from "./parts.js";
import { to } from "./router.js";

const INDEX = "README";
const RELEASE_NOTES = "CHANGELOG";
const pageOf = ({ rest }) => decode(rest[0] || INDEX);

export const title = (_, values) => /^# (.*)/m.exec(values?.text ?? "")?.[1] ?? "Manual";

export const sources = (context) => ({ text: { at: path`/ui/assets/manual/${pageOf(context)}.md` } });

/** Return the base URL of a page's links. Only the depth of its folder matters, not the name. */
function baseOf(page) {
  if (page === RELEASE_NOTES) return "file:///";
  return page === INDEX ? "file:///docs/" : "file:///docs/folder/";
}

/** Return the URL of a link's target. The agent serves only the manual and the release notes. */
function resolve(dc, current, target) {
  if (/^(#|https?:)/.test(target)) return target;
  const { pathname, hash } = new URL(target, baseOf(current));
  if (pathname === `/${RELEASE_NOTES}.md`) return to(dc, "manual", [RELEASE_NOTES]) + hash;
  if (pathname.startsWith("/docs/images/")) return pathname.replace("/docs/", "/ui/assets/manual/");
  const [, page] = /^\/docs\/(?:\w+\/)?([\w.-]+)\.md$/.exec(pathname) ?? [];
  return page ? to(dc, "manual", [page]) + hash : null;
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
