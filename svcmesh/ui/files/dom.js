// A minimal virtual DOM. Data only ever becomes text: no function here accepts HTML.
//
// A page describes all of its content with `h` on every render. `draw` updates only what changed, which
// preserves the focus, scroll position and text selection.

const SVG = "http://www.w3.org/2000/svg";
const PROPERTIES = new Set(["checked", "disabled", "selected", "value"]);
const MANY_CHILDREN = 100;
const SAFE_LINK = /^(\/|#|\?|https?:\/\/)/i;

/**
 * Describe an element: `h("p.about", {title: "..."}, "text", h("a", ...))`. The part after the dot is
 * its class. The optional second argument holds attributes, and these special properties: `key`
 * identifies the element among its siblings; `on...` is an event handler; `css` is an object of style
 * properties; `created` is called with the new DOM element.
 *
 * Children are strings, elements or arrays of them. null and false render as empty placeholders.
 */
export function h(name, ...given) {
  const [tag, kind] = name.split(".");
  const hasProps = given[0]?.constructor === Object && !given[0].tag;
  const { class: more, ...props } = hasProps ? given.shift() : {};
  if (kind || more) props.class = [kind, more].filter(Boolean).join(" ");
  return { tag, props, children: given.some(Array.isArray) ? given.flat(Infinity) : given };
}

/** Update the DOM children of `parent` to match `children`, preserving the focus where possible. */
export function draw(parent, ...children) {
  const focused = document.activeElement;
  reconcile(parent, children.flat(Infinity), parent.namespaceURI);
  // Moving an element removes its focus.
  if (focused !== document.activeElement && parent.contains(focused)) focused.focus({ preventScroll: true });
}

/**
 * Update a long list of children if none has moved, and return whether that was the case. This compares
 * descriptions, which is much faster than visiting thousands of DOM nodes.
 */
function updateInPlace(parent, wanted) {
  const drawn = parent.drawnChildren;
  const isInPlace = (child, place) =>
    child === drawn[place] ||
    (child?.props?.key !== undefined &&
      child.props.key === drawn[place]?.props?.key &&
      child.tag === drawn[place].tag);
  if (drawn?.length !== wanted.length || !wanted.every(isInPlace)) return false;
  wanted.forEach((child, place) => child === drawn[place] || update(parent.childNodes[place], child));
  parent.drawnChildren = wanted;
  return true;
}

const isUnkeyed = (child) => child?.props?.key === undefined;

function reconcile(parent, wanted, space) {
  if (updateInPlace(parent, wanted)) return;
  const keyed = new Map();
  let unkeyedCount = 0;
  // This is several times as fast as iterating over `childNodes`.
  for (let node = parent.firstChild; node; node = node.nextSibling) {
    if (node.key === undefined) unkeyedCount += 1;
    else keyed.set(node.key, node);
  }
  // If a note takes the place of its placeholder, the form after it must stay, or it would lose the focus.
  const keepsPlaces = unkeyedCount > 0 && unkeyedCount === wanted.filter(isUnkeyed).length;
  if (keyed.size) {
    // Remove obsolete nodes first, so that the remaining ones do not have to move.
    const keys = new Set(wanted.map((child) => child?.props?.key));
    for (const [key, node] of keyed) if (!keys.has(key)) node.remove();
  }
  let next = parent.firstChild;
  for (const child of wanted) {
    const key = child?.props?.key;
    let node = key === undefined ? next : keyed.get(key);
    keyed.delete(key); // A sibling with the same key needs a node of its own.
    if (!node || node.key !== key || !isLike(node, child)) {
      node = make(child, space);
      if (keepsPlaces && key === undefined && next && next.key === undefined) {
        next.replaceWith(node);
        next = node;
      }
    }
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
    update(node, child);
  }
  while (next) {
    const gone = next;
    next = next.nextSibling;
    gone.remove();
  }
  parent.drawnChildren = wanted.length > MANY_CHILDREN ? wanted : null;
}

function isLike(node, child) {
  return node.nodeType === Node.TEXT_NODE ? !child?.tag : node.localName === child?.tag;
}

function make(child, space) {
  if (!child?.tag) return document.createTextNode("");
  const node = document.createElementNS(child.tag === "svg" ? SVG : space, child.tag);
  node.key = child.props.key;
  node.given = {};
  child.props.created?.(node);
  return node;
}

function update(node, child) {
  if (!child?.tag) {
    const text = child === null || child === undefined || child === false ? "" : String(child);
    if (node.data !== text) node.data = text;
    return;
  }
  // A view can pass the same description again to skip a large part that has not changed.
  if (node.drawn === child) return;
  node.drawn = child;
  const { props } = child;
  // Update the children first: a select needs its options before its value can be set.
  reconcile(node, child.children, node.namespaceURI);
  const { given } = node;
  for (const name in given) if (!(name in props) && given[name] !== undefined) set(node, name, undefined);
  for (const name in props) if (given[name] !== props[name]) set(node, name, props[name]);
  node.given = props;
}

function set(node, name, value) {
  if (name === "key" || name === "created") return;
  if (name.startsWith("on")) {
    // Some events, such as `focusin`, have no handler property of their own.
    if (!(name in node)) node.addEventListener(name.slice(2), (event) => node[name]?.(event));
    node[name] = value ?? null;
  } else if (name === "css") {
    for (const [property, text] of Object.entries(value ?? {})) {
      if (node.given.css?.[property] !== text) node.style.setProperty(property, text);
    }
  } else if (PROPERTIES.has(name)) {
    if (node[name] !== value) node[name] = value ?? "";
  } else if (value === null || value === undefined || value === false) {
    node.removeAttribute(name);
  } else if (name === "href" && !SAFE_LINK.test(value)) {
    node.removeAttribute(name); // Block unsafe schemes such as javascript:.
  } else {
    node.setAttribute(name, value === true ? "" : value);
  }
}
