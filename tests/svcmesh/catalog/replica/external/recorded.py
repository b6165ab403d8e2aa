"""Journal values that an earlier release wrote."""

VALUES_OF_1_2_0 = {
    "r1": b"mKChcqJkYqlzL3JvdXRpbmcBAc8Bi8/lopgAAMQTmaJkYqJkYpGSomRiAZAAAaDCwg==",
    "v1": b"lKlzL3JvdXRpbmcBAQA=",
}
"""The policy `db`, and the version of its writer."""
