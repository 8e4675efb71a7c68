# HTTPS for the task `web` at one LAN address, whichever machine is up. See docs/network.md.
name: caddy
image: caddy:2
# A free address of your LAN, outside its DHCP range. Point the name below at it.
address: 192.168.1.50
ports: [80, 443]
# For a public name, leave out --internal-certs: Caddy then gets its certificate from a public authority.
command: caddy reverse-proxy --from app.home.arpa --to web:80 --internal-certs
# Certificates and keys live in the volume, so they are backed up and move with the task.
env:
  XDG_DATA_HOME: /data
volumes: ['data:/data']
