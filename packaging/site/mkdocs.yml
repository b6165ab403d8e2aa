# The manual as a searchable site: `make site`. The navigation comes from docs/README.md.
site_name: svcmesh
docs_dir: ../../docs
site_dir: ../../build/site
hooks: [hooks.py]
theme:
  name: material
  font: false
  features: [navigation.tabs, navigation.footer, content.code.copy, search.highlight]
markdown_extensions:
  - pymdownx.superfences
  - toc: { permalink: true }
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn
