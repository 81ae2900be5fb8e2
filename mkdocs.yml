# Build the site with .ci/docs, which copies docs/ to build/docs, and adds the README and the changelog.
site_name: kubeboot
docs_dir: build/docs
site_dir: build/site
strict: true
use_directory_urls: false

theme:
  name: material
  font: false # The site loads nothing from other hosts.
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight]
extra_css: [site.css]
extra_javascript: [site.js]

plugins:
  - search:
      separator: '[\s\-=]+'
      pipeline: [trimmer] # Without the filter for stop words, which would hide flags such as --from.

markdown_extensions:
  - attr_list
  - pymdownx.highlight
  - pymdownx.superfences
  - tables
  - toc: {permalink: true}

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Overview: index.md
  - A year with a cluster:
      - install.md
      - quick-start.md
      - add-machines.md
      - ha.md
      - publish.md
      - access.md
      - backup.md
      - upgrade.md
      - os.md
      - repair.md
      - remove.md
  - Other ways to start:
      - on-machines.md
      - cloud-init.md
      - adopt.md
      - offline.md
  - Configure:
      - changing.md
      - git.md
      - pools.md
      - applications.md
      - pod-network.md
      - cilium.md
      - certificates.md
      - security.md
      - software.md
  - Addons:
      - addons.md
      - alerts.md
      - writing-addons.md
  - Recover:
      - troubleshooting.md
      - restore.md
  - Reference:
      - commands.md
      - flags.md
      - configuration.md
      - errors.md
      - findings.md
      - kubeadm-commands.md
      - fleet.md
      - node.md
      - platforms.md
      - performance.md
      - Changelog: CHANGELOG.md
  - Contribute:
      - contributing.md
      - architecture.md
      - testing.md
