// Lists the fields of a record that its page has no other place for, so that none can be invisible.

import { exact } from "./times.js";

/** Indexes differ among datacenters, and the hash follows from the rest. */
export const BOOKKEEPING = ["CreateIndex", "ModifyIndex", "RaftIndex", "Hash"];
export const SECRETS = ["SecretID", "Token"];

const TIME_LABELS = { CreateTime: "Created", ExpirationTime: "Expires" };

const isObject = (value) => value?.constructor === Object;

/** Return whether a value is one that the API treats like an omitted field. */
export function isEmpty(value) {
  if (isObject(value)) return Object.values(value).every(isEmpty);
  return !value || value.length === 0;
}

/** Return `[label, text]` for the tagged addresses of a node or an instance, except its main address. */
function otherAddresses(record) {
  const textOf = ({ Address: host = "", Port: port }) =>
    port ? `${host.includes(":") ? `[${host}]` : host}:${port}` : host;
  return Object.entries(record.TaggedAddresses ?? {})
    .map(([tag, one]) => [`Address (${tag})`, isObject(one) ? textOf(one) : one])
    .filter(([, text]) => text !== textOf(record));
}

/**
 * Return `[path, text]` for each field of `record` that is not empty, such as `Service.ServiceMeta`. `shown`
 * are the paths to omit.
 */
export function otherFields(record, shown, prefix = "") {
  return Object.entries(record).flatMap(([name, value]) => {
    const path = prefix + name;
    if (shown.includes(path) || BOOKKEEPING.includes(name)) return [];
    if (path === "TaggedAddresses") return otherAddresses(record);
    if (Object.hasOwn(TIME_LABELS, path) && Date.parse(value) > 0) return [[TIME_LABELS[path], exact(value)]];
    // The keys of these maps are data, and an empty value is one that a filter compares.
    if (isObject(value) && name.endsWith("Meta")) {
      return Object.keys(value).length ? [[path, JSON.stringify(value)]] : [];
    }
    if (isObject(value)) return otherFields(value, shown, `${path}.`);
    if (isEmpty(value)) return [];
    if (SECRETS.includes(path)) return [[path, "set, but not shown"]];
    return [[path, typeof value === "string" ? value : JSON.stringify(value)]];
  });
}
