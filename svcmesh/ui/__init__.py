"""The web UI: static HTML, CSS and JavaScript modules, and the route that serves them.

The UI is an ordinary client of the public HTTP API. `files/` has one module per page (`now.js`,
`services.js`, ...) and shared modules: `dom.js` renders elements, `api.js` sends requests and
blocking queries, and `router.js` maps URLs to pages.
"""

from svcmesh.ui.page import Page

__all__ = ["Page"]
