// The ACL pages: lists of tokens, policies, roles, auth methods and binding rules, and forms that set
// this tab's token and the agent's tokens.

import { get, inquire, path, put, token } from "./api.js";
import { act, notify } from "./actions.js";
import { displayName as tokenName, entry, useToken } from "./login.js";
import { h } from "./dom.js";
import { byText, chooser, headings, list } from "./list.js";
import { failure, heading, since, tools } from "./parts.js";
import { to } from "./router.js";

/** ACL object types by URL segment: the page title, and the singular name in API paths. */
export const KINDS = {
  tokens: ["Tokens", "token"],
  policies: ["Policies", "policy"],
  roles: ["Roles", "role"],
  "auth-methods": ["Auth methods", "auth-method"],
  "binding-rules": ["Binding rules", "binding-rule"],
};

const kind = ({ rest }) => (rest[0] in KINDS ? rest[0] : "tokens");

export const title = (context) => KINDS[kind(context)][0];

export function sources(context) {
  if (context.about.hasAccess === false) return {};
  return { all: { at: `/v1/acl/${kind(context)}`, params: context.params, wait: true } };
}

export const idOf = (one) => one.AccessorID ?? one.ID ?? one.Name;
export const nameOf = (one) =>
  one.Name ?? (one.AccessorID ? tokenName(one) : `${one.BindType} ${one.BindName}`);
/** The display form of an API type name, such as "auth method". */
export const displayName = (single) => single.replace("-", " ");
const ORDERS = { "": ["name", (one, other) => byText(nameOf(one), nameOf(other))] };
const links = (one) => [
  ...[...(one.Policies ?? []), ...(one.Roles ?? [])].map((each) => each.Name),
  ...(one.AuthMethod ? [`via ${one.AuthMethod}`] : []),
];
/** Name a templated policy with its variable, such as `builtin/service=web`. */
export const templateOf = ({ TemplateName: name, TemplateVariables: variables }) =>
  variables ? `${name}=${variables.name}` : name;
const identities = (one) => [
  ...(one.ServiceIdentities ?? []).map((each) => `service ${each.ServiceName}`),
  ...(one.NodeIdentities ?? []).map((each) => `node ${each.NodeName}`),
  ...(one.TemplatedPolicies ?? []).map(templateOf),
];
const choose = chooser(ORDERS, (one) =>
  [nameOf(one), one.AccessorID, one.Description, ...links(one), ...identities(one)].join(" "),
);

export function view(context, { all }) {
  if (!all) {
    return [
      heading("Access"),
      h(
        "p.note",
        "ACLs are disabled: any client that can reach an agent has full ",
        "access. To enable them, set acl { enabled = true }.",
      ),
    ];
  }
  const { dc, query } = context;
  const [plural, single] = KINDS[kind(context)];
  const found = choose(all, query);
  // A result must not outlast the ACLs that it was based on.
  const verdicts = test.all === all && !context.isOld ? test.verdicts : null;
  return [
    heading("Access", {
      actions: h(
        "a.button",
        { href: to(dc, "acls", [kind(context), "create"]) },
        `New ${displayName(single)}`,
      ),
    }),
    tabs(context),
    kind(context) === "tokens"
      ? [entry(context), tabTokenForm(context), agentTokenForm(context), permissionTester(context, all, found)]
      : null,
    tools(context, ORDERS, found.length, all.length, displayName(single), plural.toLowerCase()),
    found.length ? headings(["Name", "", ...(single === "token" ? ["Expiry", "Grants"] : ["", "Details"])]) : null,
    list(found, plural, (one) => ({
      key: idOf(one),
      href: to(dc, "acls", [kind(context), idOf(one)]),
      cells: [
        verdicts?.get(one.AccessorID) ?? h("span.about"),
        h("strong", nameOf(one)),
        h("span.wide", one.ExpirationTime ? ["expires ", since(one.ExpirationTime)] : null),
        h(
          "span.more",
          one.Datacenters?.length ? `Only in ${one.Datacenters.join(", ")}. ` : null,
          [...links(one), ...identities(one)].join(", ") || (one.Name && one.Description),
        ),
      ],
    })),
  ];
}

/** Render a failed request, which usually means that the token lacks permission. */
export function errorView(context, error, consequences, hasData) {
  if (hasData) return null;
  return [
    heading("Access"),
    tabs(context),
    failure(error, ...consequences),
    entry(context),
    tabTokenForm(context),
    !token.get() && bootstrapPrompt(context),
  ];
}

/** Render the tabs of the ACL pages. The `refused` tab is in its own module. */
export function tabs(context, shown = kind(context)) {
  const places = [...Object.entries(KINDS).map(([name, [plural]]) => [name, plural]), ["refused", "Denied"]];
  return h(
    "nav.tabs",
    { "aria-label": "Access" },
    places.map(([name, text]) =>
      h("a", { href: to(context.dc, "acls", [name]), "aria-current": name === shown ? "page" : null }, text),
    ),
  );
}

/** Render the button that bootstraps the ACL system by creating the first management token. */
function bootstrapPrompt({ params }) {
  const ask = () =>
    act({
      verb: "Bootstrap ACLs",
      text:
        "This creates the first management token, and this tab will use it. It works only once, so " +
        "save the secret ID from the token's page.",
      run: () => put("/v1/acl/bootstrap", params),
      then: ({ SecretID: secret }) => {
        token.set(secret);
        location.reload();
      },
    });
  return h("p", "No token yet? ", h("button", { onclick: ask }, "Bootstrap ACLs"));
}

/** Render the form that sets one of the agent's tokens. */
function agentTokenForm({ about }) {
  const submit = async (event) => {
    event.preventDefault();
    const { kind, secret } = Object.fromEntries(new FormData(event.target));
    act({
      verb: "Set agent token",
      text: `${about.node} will ${secret.trim() ? "use this token" : "clear this token"} immediately.`,
      run: () => put(path`/v1/agent/token/${kind}`, {}, { Token: secret.trim() }),
    });
  };
  const kinds = ["default", "agent", "agent_master", "dns", "replication"];
  return h(
    "details",
    h("summary", "Agent tokens"),
    h(
      "form",
      { class: "line", onsubmit: submit },
      h(
        "select",
        { name: "kind", "aria-label": "Token type" },
        kinds.map((one) => h("option", { value: one }, one)),
      ),
      h("input", { name: "secret", type: "password", autocomplete: "off", "aria-label": "Secret" }),
      h("button", "Set"),
    ),
  );
}

/** Render the form that sets the token that this tab sends. */
function tabTokenForm({ about }) {
  return h(
    "form",
    {
      class: "line",
      onsubmit: (event) => {
        event.preventDefault();
        try {
          useToken(about, new FormData(event.target).get("secret"));
        } catch (error) {
          notify(error.message);
        }
      },
    },
    h(
      "label",
      "Your token ",
      h("input", {
        name: "secret",
        type: "password",
        autocomplete: "off",
        value: token.get(),
        placeholder: "none: anonymous",
      }),
    ),
    h("button", "Use"),
    h("span.about", "This tab stores it until you log out."),
  );
}

const RESOURCES = [
  "service",
  "node",
  "key",
  "session",
  "query",
  "event",
  "agent",
  "operator",
  "keyring",
  "acl",
];

/** Return whether the token with this secret ID has the permission `{Resource, Access, Segment}`. */
export async function isAllowed({ params }, secret, permission) {
  const [answer] = await inquire("/v1/internal/acl/authorize", params, [permission], secret);
  return answer.Allow;
}

/** Render a permission test form. Submitting it calls `ask({Resource, Access, Segment})`. */
export function permissionForm(ask) {
  const pick = (name, values) =>
    h(
      "select",
      { name, "aria-label": name },
      values.map((one) => h("option", { value: one }, one)),
    );
  return h(
    "form",
    {
      class: "line",
      onsubmit: (event) => {
        event.preventDefault();
        ask(Object.fromEntries(new FormData(event.target)));
      },
    },
    pick("Access", ["read", "write", "list"]),
    pick("Resource", RESOURCES),
    h("input", {
      name: "Segment",
      "aria-label": "Name",
      placeholder: "name",
      autocomplete: "off",
    }),
    h("button", "Test"),
  );
}

/** Describe a permission, such as `write service "web"`. */
export const questionOf = ({ Access: access, Resource: resource, Segment: name }) =>
  `${access} ${resource}${name && ` "${name}"`}`;

/** The last permission test: its question, its results by accessor ID, and the list that it was made for. */
let test = {};

function permissionTester({ params, redraw, visit }, all, tokens) {
  const run = async (asked) => {
    const mine = (test = { asked, all, visit, verdicts: new Map() });
    for (const one of tokens) {
      let verdict;
      try {
        const { SecretID: secret } = (await get(path`/v1/acl/token/${one.AccessorID}`, params)).value;
        verdict = h("span.about", (await isAllowed({ params }, secret, asked)) ? "✓ Allowed" : "✕ Denied");
      } catch (error) {
        verdict = h("span.about", { title: error.message }, "Unknown");
      }
      if (test !== mine || visit.aborted) return;
      mine.verdicts.set(one.AccessorID, verdict);
      redraw();
    }
  };
  const status = () =>
    test.all === all
      ? `The list shows which tokens can ${questionOf(test.asked)}.`
      : "The ACLs may have changed since the test. Run it again.";
  return [
    h("details", h("summary", "Test permissions"), permissionForm(run)),
    h("p.about", { role: "status" }, test.visit === visit && status()),
  ];
}
