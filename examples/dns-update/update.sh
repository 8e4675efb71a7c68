#!/bin/sh
# Replaces the A, AAAA and challenge records of the domains in ZONE, in one RFC 2136 update, which the server applies whole or not at all.
set -euf # -f: a name may start with *

: "${SERVER:?set it to the primary name server}" "${ZONE:?set it to the zone, such as example.org}"
zone=$(echo "${ZONE%.}" | tr '[:upper:]' '[:lower:]')
ttl=${TTL:-30}
in_zone() { case ".$1" in *".$zone") true ;; *) false ;; esac; }

changes() {
  for name in ${TASKORG_DOMAINS-}; do
    in_zone "$name" || continue
    echo "update delete _acme-challenge.${name#'*.'}. TXT"
    # No machine is public, so the addresses are someone else's to set.
    [ -n "$TASKORG_ADDRESSES" ] || continue
    echo "update delete $name. A"
    echo "update delete $name. AAAA"
    for address in $TASKORG_ADDRESSES; do
      case $address in *:*) type=AAAA ;; *) type=A ;; esac
      echo "update add $name. $ttl $type $address"
    done
  done
  for record in ${TASKORG_CHALLENGES-}; do
    if in_zone "${record%%=*}"; then echo "update add ${record%%=*}. $ttl TXT \"${record#*=}\""; fi
  done
}

# The variables are unset until this task is named as the hook.
update=$(changes)
echo "${update:-nothing to update in $zone}"
[ -n "$update" ] || exit 0
printf 'server %s\nzone %s.\n%s\nsend\n' "$SERVER" "$zone" "$update" | nsupdate -v -t 10 -k /run/secrets/dns-key
