"""The agent's identity across restarts, and how it joins the LAN and WAN pools."""
