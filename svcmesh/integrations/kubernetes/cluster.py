"""The agent's copy of a cluster's objects, and the Services that each change affects. No I/O."""

from collections.abc import Mapping
from typing import Final

from svcmesh.integrations.kubernetes.objects import (
    ENDPOINT_SLICES,
    NODES,
    RESOURCES,
    SERVICES,
    Decoded,
    EndpointSlice,
    InvalidObjectError,
    Node,
    ObjectKey,
    Resource,
    Service,
    Unreadable,
)

_API_SERVICE: Final = ObjectKey("default", "kubernetes")


class Cluster:
    """The Services, EndpointSlices and Nodes that the API server last reported."""

    def __init__(self) -> None:
        self.uid = ""
        """Identifies the cluster: the UID of the Service that the API server creates for itself."""
        self.unreadable_nodes: dict[str, str] = {}
        """The error of each Node that could not be decoded, by name."""
        self._objects: dict[Resource, dict[ObjectKey, Decoded]] = {one: {} for one in RESOURCES}
        self._unlisted = set(RESOURCES)
        self._slices: dict[ObjectKey, dict[str, Decoded]] = {}
        """EndpointSlices by the key of their Service, which need not exist, and their own name."""
        self._changed_services: dict[ObjectKey, None] = {}
        self._changed_nodes: set[str] = set()

    @property
    def is_complete(self) -> bool:
        """Whether every resource has been listed at least once."""
        return not self._unlisted

    def replace(self, resource: Resource, objects: Mapping[ObjectKey, Decoded]) -> None:
        """Apply a complete list. Objects that are not in it have been deleted."""
        for key in [key for key in self._objects[resource] if key not in objects]:
            self.update(resource, key, None)
        for key, new in objects.items():
            self.update(resource, key, new)
        self._unlisted.discard(resource)

    def update(self, resource: Resource, key: ObjectKey, new: Decoded | None) -> None:
        """Store an object, or delete it if `new` is None."""
        objects = self._objects[resource]
        old = objects.get(key)
        if new == old:
            return
        if new is None:
            del objects[key]
        else:
            objects[key] = new
        if resource is NODES:
            self._changed_nodes.add(key.name)
            if new is not None and isinstance(new.value, Unreadable):
                self.unreadable_nodes[key.name] = new.value.reason
            else:
                self.unreadable_nodes.pop(key.name, None)
        elif resource is SERVICES:
            self._changed_services[key] = None
            if key == _API_SERVICE and new is not None and isinstance(new.value, Service):
                self.uid = new.value.uid
        else:
            self._index_slice(key, old, new)

    def _index_slice(self, key: ObjectKey, old: Decoded | None, new: Decoded | None) -> None:
        if old is not None:
            owner = ObjectKey(key.namespace, old.service)
            self._changed_services[owner] = None
            del self._slices[owner][key.name]
            if not self._slices[owner]:
                del self._slices[owner]
        if new is not None:
            owner = ObjectKey(key.namespace, new.service)
            self._changed_services[owner] = None
            self._slices.setdefault(owner, {})[key.name] = new

    def mark_all_changed(self) -> None:
        self._changed_services |= dict.fromkeys(self._objects[SERVICES])

    def take_changed(self) -> list[ObjectKey]:
        """Return the Services whose instances may have changed since the last call."""
        if nodes := self._changed_nodes:
            for key, one in self._objects[ENDPOINT_SLICES].items():
                endpoints = one.value.endpoints if isinstance(one.value, EndpointSlice) else ()
                if not nodes.isdisjoint(endpoint.node for endpoint in endpoints):
                    self._changed_services[ObjectKey(key.namespace, one.service)] = None
        changed = list(self._changed_services)
        self._changed_services, self._changed_nodes = {}, set()
        return changed

    def service(self, key: ObjectKey) -> Service | None:
        """Return a Service, or None if it does not exist.

        Raises:
            InvalidObjectError: The Service could not be decoded.
        """
        found = self._objects[SERVICES].get(key)
        value = None if found is None else found.value
        if isinstance(value, Unreadable):
            raise InvalidObjectError(value.reason)
        return value if isinstance(value, Service) else None

    def slices(self, service: ObjectKey) -> list[EndpointSlice]:
        """Return a Service's EndpointSlices, in the same order on every agent.

        Raises:
            InvalidObjectError: An EndpointSlice could not be decoded.
        """
        found = []
        for name, one in sorted(self._slices.get(service, {}).items()):
            if isinstance(one.value, Unreadable):
                raise InvalidObjectError(f"EndpointSlice {name}: {one.value.reason}")
            assert isinstance(one.value, EndpointSlice)
            found.append(one.value)
        return found

    def node(self, name: str) -> Node:
        """Return a Node. One that is unknown or could not be decoded has no address or labels."""
        found = self._objects[NODES].get(ObjectKey("", name))
        return found.value if found is not None and isinstance(found.value, Node) else Node()
