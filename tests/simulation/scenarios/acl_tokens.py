"""Creates ACL tokens, and tries them on agents."""

from uuid import uuid4

from tests.svcmesh.api.secured import METHOD, signed


def create_token(node, **fields):
    return node.put("acl/token", {"Policies": [{"Name": "global-management"}], **fields})


def statuses(token, *nodes, path="agent/self"):
    return {node.http("GET", path, token=token["SecretID"]).status for node in nodes}


def new_token(server, rules):
    policy = server.put("acl/policy", {"Name": str(uuid4()), "Rules": rules})
    return server.put("acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]


def log_in(node, locality):
    node.put("acl/auth-method", {**METHOD, "TokenLocality": locality})
    rule = {"AuthMethod": "people", "BindType": "policy", "BindName": "global-management"}
    node.put("acl/binding-rule", rule)
    return node.post("acl/login", {"AuthMethod": "people", "BearerToken": signed(exp=4e9)})
