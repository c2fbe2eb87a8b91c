//! Unusual and damaged values. `scripts/k8s/decode.sh` compares ordinary ones with kubectl.

use super::*;
use serde_json::json;

const SECRET_KEY: &[u8] = b"/registry/secrets/shop/login";
const HIDING: View = View { secrets: false, managed_fields: false, large: false };
const REVEALING: View = View { secrets: true, managed_fields: true, large: true };

fn field(number: u32, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::bytes::encode(number, &content.as_ref().to_vec(), &mut bytes);
    bytes
}

fn entry(number: u32, key: &str, value: impl AsRef<[u8]>) -> Vec<u8> {
    field(number, [field(1, key), field(2, value)].concat())
}

fn stored(api_version: &str, kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    [protobuf::MAGIC, &entry(1, api_version, kind), &field(2, fields.concat())].concat()
}

fn secret(password: &str) -> Vec<u8> {
    let applied = json!({"stringData": {"password": password}}).to_string() + "\n";
    let applied = entry(12, "kubectl.kubernetes.io/last-applied-configuration", applied);
    let metadata = [field(1, "login"), field(3, "shop"), applied, field(90, password)].concat();
    let data = entry(2, "password", password);
    stored("v1", "Secret", &[field(1, metadata), data, field(3, "Opaque"), field(91, password)])
}

fn in_cbor(spec: &[u8]) -> Vec<u8> {
    [cbor::MAGIC, b"\xa4\x4aapiVersion\x42v1\x44kind\x41A\x48metadata\xa0\x44spec", spec].concat()
}

fn in_json(spec: &str) -> Vec<u8> {
    format!(r#"{{"apiVersion":"v1","kind":"A","metadata":{{}},"spec":{spec}}}"#).into()
}

fn definition(schema: &[u8]) -> Vec<u8> {
    let spec = field(2, field(7, field(4, field(1, schema))));
    stored("apiextensions.k8s.io/v1", "CustomResourceDefinition", &[spec])
}

fn pod() -> Vec<u8> {
    let manager = [field(1, "helm"), field(7, field(1, r#"{"f:spec":{}}"#))].concat();
    let metadata = [field(1, "web"), field(8, b"\x08\x3c"), field(17, manager)].concat();
    let volume = [field(2, field(99, "inner")), field(99, entry(1, "text", b"\xff"))].concat();
    stored("v1", "Pod", &[field(1, metadata), field(2, field(1, volume))])
}

#[test]
fn unknown_fields_and_kinds_are_shown() {
    let expected = r#"apiVersion: v1
kind: Pod
metadata:
  creationTimestamp: "1970-01-01T00:01:00Z"
  name: web
  resourceVersion: "7"
spec:
  containers: null
  volumes:
  - name: ""
    unknown field 2.99: inner
    unknown field 99:
      unknown field 1:
        unknown field 1: text
        unknown field 2: "0xff"
status: {}
"#;
    assert_eq!(HIDING.show(b"", &pod(), 7).as_deref(), Some(expected));
    let future = stored("v9", "Future", &[field(1, field(1, "a")), b"\x10\x01\x10\x02".into()]);
    let mut object = decode(&future).expect("valid");
    assert_eq!(object["unknown field 2"], json!([1, 2]));
    assert_eq!(remove_unknown(&mut object), 1);
    assert_eq!(object, json!({"apiVersion": "v9", "kind": "Future", "metadata": {"name": "a"}}));
    assert_eq!(metadata(&future), Ok(object));
}

#[test]
fn unions_in_definitions_take_their_json_form() {
    let items = field(24, field(1, field(5, "string")));
    let schema = [items, field(30, b"\x08\x00"), field(8, field(1, "[0.5]"))].concat();
    assert_eq!(
        decode(&definition(&schema)).expect("valid")["spec"]["versions"][0]["schema"],
        json!({"openAPIV3Schema":
            {"items": {"type": "string"}, "additionalProperties": false, "default": [0.5]}})
    );
}

const CBOR_LIST: &[u8] = b"\x9f\x38\x63\xf9\xbe\x00\xf6\xf5\xd6\x41\xff\x7f\x61a\x61b\xff\xff";

#[test]
fn cbor_and_json_give_the_same_tree() {
    let expected = decode(&in_json(r#"[-100, -1.5, null, true, "/w==", "ab"]"#)).expect("valid");
    assert_eq!(decode(&in_cbor(CBOR_LIST)), Ok(expected));
}

#[test]
fn deep_or_swelling_values_are_refused() {
    for value in [
        in_json(&("[".repeat(5000) + &"]".repeat(5000))),
        in_cbor(&[0x81; 5000]),
        in_cbor(&[0xc1; 5000]),
        definition(&(0..5000).fold(Vec::new(), |inner, _| field(28, inner))),
        stored("apps/v1", "StatefulSet", &[field(2, field(4, "").repeat(110_000))]),
    ] {
        assert_eq!(decode(&value), Err(Error::TooComplex));
    }
    assert_eq!(decode(&in_cbor(b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff")), Err(Error::Damaged));
    assert_eq!(yaml::limited(&json!(["a", "b"]), 7), None);
    assert_eq!(HIDING.show(b"/registry/pods/a/web", &pod()[..30], 1), None);
}

#[test]
fn secrets_stay_hidden_in_diffs_and_when_damaged() {
    let value = secret("swordfish");
    let copies = |text: &str| text.matches("swordf").count() + text.matches("c3dvcm").count();
    assert_eq!(copies(&REVEALING.show(SECRET_KEY, &value, 1).expect("valid")), 4);
    let change = HIDING.compare(b"any", &value, &secret("swordfight")).expect("valid");
    assert_eq!(copies(&change.old) + copies(&change.new), 0);
    assert_eq!(change.new.matches("(hidden, changed)").count(), 4);
    for at in 0..value.len() {
        for bit in 0..8 {
            let mut flipped = value.clone();
            flipped[at] ^= 1 << bit;
            for damaged in [&flipped[..], &value[..=at], &value[at..]] {
                let text = HIDING.show(SECRET_KEY, damaged, 1).expect("no fallback to hex");
                assert_eq!(copies(&text), 0, "{text}");
            }
        }
    }
}

#[test]
fn encrypted_values_are_named() {
    let change =
        HIDING.compare(SECRET_KEY, b"k8s:enc:kms:v2:vault:\x01", b"k8s:enc:kms:v2:vault:\x02");
    assert_eq!(
        change.expect("named").new,
        "# encrypted at rest (kms:v2:vault), 22 bytes, changed\n"
    );
}

#[test]
fn the_manager_is_found_within_one_second() {
    let version = |image: &str, replicas: u32| {
        let images = json!({"f:containers": {r#"k:{"name":"c"}"#: {".": {}, "f:image": {}}}});
        let entries = json!([
            {"manager": "helm", "time": "same", "fieldsV1": images},
            {"manager": "scaler", "time": "same", "fieldsV1": {"f:replicas": {}}},
        ]);
        let containers = json!([{"name": "c", "image": image}]);
        json!({"metadata": {"managedFields": entries}, "replicas": replicas, "containers": containers})
    };
    let of = |image, replicas| manager::of_change(&version("a", 1), &version(image, replicas));
    assert_eq!(of("b", 1).as_deref(), Some("helm"));
    assert_eq!(of("a", 2).as_deref(), Some("scaler"));
    assert_eq!(of("a", 1), None);
}

/// Each spelling of the empty selector finds the same item. The change is in a later field.
#[test]
fn the_search_for_the_manager_is_bounded() {
    for (spellings, manager) in [(2, Some("helm")), (200, None)] {
        let step = |count| (format!("k:{{{}}}", " ".repeat(count)), json!({"f:a": {}}));
        let set = json!({"f:list": Value::from_iter((0..spellings).map(step)), "f:z": {}});
        let metadata = json!({"managedFields": [{"manager": "helm", "fieldsV1": set}]});
        let version = |z| json!({"metadata": metadata, "list": [{"a": vec![0; 10_000]}], "z": z});
        assert_eq!(manager::of_change(&version(1), &version(2)).as_deref(), manager);
    }
}

#[test]
fn keys_are_split_under_any_prefix() {
    for prefix in ["/registry/", "/", "/kubernetes.io/", "/registry/one/", "/a/pods/"] {
        for (path, resource, namespace) in [
            ("pods/registry/web", "pods", Some("registry")),
            ("minions/web", "nodes", None),
            ("services/specs/shop/web", "services", Some("shop")),
            ("example.com/secrets/shop/web", "secrets", Some("shop")),
            ("example.com/widgets/web", "widgets", None),
        ] {
            let key = format!("{prefix}{path}").into_bytes();
            let parts = Key::parse(prefix, &key).expect("a key");
            assert_eq!((parts.resource, parts.namespace, parts.name), (resource, namespace, "web"));
            let metadata = json!({"name": "web", "namespace": namespace});
            let value = json!({"apiVersion": "example.com/v1", "kind": "A", "metadata": metadata});
            assert_eq!(Key::infer(&key, value.to_string().as_bytes()), Some(parts));
            assert!(!is_secret(&key, value.to_string().as_bytes()));
        }
    }
    let guessed = Key::infer(b"/k8s.io/secrets/registry/a", b"k8s:enc:");
    assert_eq!(guessed.map(|key| key.prefix), Some("/k8s.io/"));
    assert_eq!(Key::parse("/registry", b"/registry2/pods/a/b"), None);
    assert_eq!(Key::infer(b"/app/secrets/a/b", b"text"), None);
}

#[test]
fn fuzz_kubernetes_objects() {
    let strings = r#"{"a10":"2024-02-29T1:02:03+01:00","a9":["1:30",".5_0","a\n b😀",1.5e-7]}"#;
    let seeds = [
        pod(),
        secret("swordfish"),
        definition(&entry(29, "size", field(24, field(2, field(5, "string"))))),
        in_cbor(CBOR_LIST),
        in_json(strings),
        b"k8s:enc:aescbc:v1:one:\xff".into(),
        SECRET_KEY.into(),
    ];
    rusd_testkit::mutate::fuzz(&seeds, 10_000, |input| {
        if let Some(key) = Key::infer(input, b"") {
            assert_eq!(Key::parse(key.prefix, input), Some(key));
        }
        assert!(HIDING.compare(SECRET_KEY, &seeds[0], input).is_some());
        let Ok(object) = decode(input) else { return false };
        let brief = metadata(input).expect("a part of what was decoded");
        assert_eq!(brief["metadata"]["name"], object["metadata"]["name"]);
        let text = REVEALING.show(b"", input, 1).expect("an object");
        assert!(!text.contains(|char: char| char.is_control() && char != '\n'), "{text:?}");
        true
    });
}

#[test]
fn a_replacement_keeps_all_other_bytes() {
    let placed = replace(&pod(), "/spec/nodeName", Replacement::Text("one")).expect("a pod");
    assert_eq!(decode(&placed).expect("a pod")["spec"]["nodeName"], "one");
    assert_eq!(replace(&placed, "/spec/nodeName", Replacement::Nothing), Ok(pod()));
    assert_eq!(replace(&pod(), "/spec", Replacement::From(&placed)), Ok(placed));
}

#[test]
fn an_encryption_is_named_by_its_provider_and_key() {
    let kms = |version: &str, key: &str| {
        let head = format!("k8s:enc:kms:{version}:vault:").into_bytes();
        encryption(&[head, field(1, "ciphertext"), field(2, key)].concat())
    };
    assert_eq!(kms("v2", "key-7").as_deref(), Some("kms:v2:vault:key-7"));
    assert_eq!(kms("v1", "key-7"), None);
    assert_eq!(encryption(b"k8s:enc:kms:v2:vault:\xff"), None);
    assert_eq!(encryption(b"k8s:enc:aesgcm:v1:one:a:b").as_deref(), Some("aesgcm:v1:one"));
    assert_eq!(encryption(&pod()).as_deref(), Some("identity"));
}
