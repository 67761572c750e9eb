// Changes the page in place. Replacing an element would drop the selection, the focus and the scroll position in it.

// An old node is reused for a new one with the same `data-key`, or else with the same tag.
const key_of = node => node.nodeName + " " + (node.dataset?.key ?? "");

const is_in_use = node => node.contains(document.activeElement) || getSelection().containsNode(node, true);

function patch(node, wanted) {
  if (node.isEqualNode(wanted)) return;
  if (node.nodeType === Node.TEXT_NODE) {
    node.data = wanted.data;
    return;
  }
  for (const name of node.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) node.setAttribute(name, value);
  update(node, ...wanted.childNodes);
}

// Has the effect of `parent.replaceChildren(...children)`, but keeps the nodes that are already there.
export function update(parent, ...children) {
  const unused = new Map();
  for (const node of parent.childNodes) {
    if (!unused.has(key_of(node))) unused.set(key_of(node), []);
    unused.get(key_of(node)).push(node);
  }
  const nodes = children.map(child => {
    const wanted = child instanceof Node ? child : new Text(child);
    const node = unused.get(key_of(wanted))?.shift();
    if (node) patch(node, wanted);
    return node || wanted;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  nodes.forEach((node, i) => {
    if (parent.childNodes[i] === node) return;
    if (node.parentNode === parent && is_in_use(node)) { // moving it would drop its state, so the others move
      while (parent.childNodes[i] !== node) parent.childNodes[i].remove();
    } else {
      parent.insertBefore(node, parent.childNodes[i] ?? null);
    }
  });
}
