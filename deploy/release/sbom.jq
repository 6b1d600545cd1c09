# Merges cargo-cyclonedx's documents of an artifact's programs, which are the inputs, into the artifact's SBOM.
#
# $artifact  its component
# $linked    the crates that the programs contain, as name@version, one per line. cargo-cyclonedx resolves features for
#            the whole workspace, and so lists more
# $native    native-libraries.json: the C and C++ libraries that crates bundle, which Cargo does not know

def id: "\(.name)@\(.version)";

# Cargo's references and the package URLs of the workspace's crates contain directories.
def normalized: ."bom-ref" = id | .purl |= sub("[?].*"; "");

def native_component:
  {type: "library", "bom-ref": .purl, name, version, purl, licenses: [{expression: .license}]}
  | del(.[] | nulls);

[inputs] as $documents
| ($linked | split("\n") | INDEX(.)) as $is_linked
| [$documents[].metadata.component] as $programs
| [$programs[], $documents[].components[] | select($is_linked[id])] as $crates
| ($crates | map({key: ."bom-ref", value: id}) | from_entries) as $id_of
| [$crates[] | id] as $ids
| [
    {ref: $artifact."bom-ref", dependsOn: [$programs[] | id]},
    ($documents[].dependencies[] | {ref: ($id_of[.ref] | values), dependsOn: [$id_of[.dependsOn[]?] | values]}),
    ($ids[] | {ref: ., dependsOn: [$native[0][.][]?.purl]})
  ] as $edges
| {
    bomFormat: "CycloneDX",
    specVersion: "1.5",
    version: 1,
    metadata: {
      timestamp: ($ENV.SOURCE_DATE_EPOCH | tonumber | todate),
      tools: [$documents[].metadata.tools[]] | unique,
      component: $artifact
    },
    components: [($crates[] | normalized), ($native[0][$ids[]][]? | native_component)] | unique_by(."bom-ref"),
    dependencies: $edges | group_by(.ref) | map({ref: .[0].ref, dependsOn: [.[].dependsOn[]] | unique})
  }
