class InContact:
    """Stands in for the `LeaderContact` of a server that always reaches its leader."""

    has_leader, last_contact_ms, is_cut_off = True, 0, False

    def watch(self, _on_cut_off):
        return lambda: None
