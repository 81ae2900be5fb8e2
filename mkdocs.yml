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
      - verify.md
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
      - rented-servers.md
      - inventories.md
      - on-machines.md
      - vagrant.md
      - cloud-init.md
      - adopt.md
      - offline.md
  - Configure:
      - changing.md
      - git.md
      - pools.md
      - applications.md
      - addresses.md
      - pod-network.md
      - cilium.md
      - runtimes.md
      - software.md
      - security.md
      - certificates.md
  - Diagnose and recover:
      - troubleshooting.md
      - doctor.md
      - alerts.md
      - restore.md
      - drill.md
  - Extend:
      - addons.md
      - addon-catalogue.md
      - writing-addons.md
      - charts.md
      - gitops.md
  - Reference:
      - commands.md
      - flags.md
      - configuration.md
      - errors.md
      - findings.md
      - fleet.md
      - choosing.md
      - delivery.md
      - kubeadm-commands.md
      - kubeadm-files.md
      - preflight.md
      - node.md
      - versions.md
      - Changelog: CHANGELOG.md
      - platforms.md
      - performance.md
      - glossary.md
  - Contribute:
      - contributing.md
      - architecture.md
      - testing.md
      - vulnerabilities.md
