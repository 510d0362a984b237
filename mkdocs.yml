# The manual as HTML: `make manual`. It must build with mkdocs 1.4 (Debian 12) and 1.6 (Debian 13).
# The menu comes from docs/README.md: see manual/hooks.py.
site_name: PVC manual
site_dir: target/manual
strict: true
use_directory_urls: false
# mkdocs' own themes have inline scripts, which the gateway's Content-Security-Policy forbids.
theme:
  name: null
  custom_dir: manual/theme
  static_templates: [search.html]
hooks: [manual/hooks.py]
plugins: [search]
markdown_extensions:
  - sane_lists
  - toc: {permalink: "#"}
