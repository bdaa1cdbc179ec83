#!/bin/sh
# Publishes a release's images as one multi-architecture image:
#
#   sh join-images.sh docker://REGISTRY/detcd:VERSION detcd-*-image-*.tar
set -eu
destination=$1
shift

list=detcd-list-$$
buildah manifest create "$list"
trap 'buildah manifest rm "$list"' EXIT

for archive in "$@"; do
    buildah manifest add "$list" "oci-archive:$archive"
done
buildah manifest push --all "$list" "$destination"
