"""Policies that allow or deny a request."""


def rule(resource: str, name: str, policy: str) -> str:
    return f'{resource} "{name}" {{ policy = "{policy}" }}\n'


ALL_BUT_ACLS = 'operator = "write"\nacl = "read"\n' + "".join(
    rule(f"{resource}_prefix", "", "write") for resource in ("key", "session", "service", "node")
)
ACL_WRITE = 'acl = "write"', ALL_BUT_ACLS
