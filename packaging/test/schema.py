"""Validates manifests against Kubernetes' OpenAPI schemas, rejecting unknown fields.

usage: schema.py SWAGGER_JSON MANIFEST...     SWAGGER_JSON is api/openapi-spec/swagger.json of Kubernetes' source
"""

import json
import sys

import yaml

TYPES = {"string": str, "integer": int, "boolean": bool, "number": (int, float), "array": list, "object": dict}


class Schemas:
    def __init__(self, path):
        with open(path) as file:
            self.definitions = json.load(file)["definitions"]
        self.kinds = {
            (kind["group"], kind["version"], kind["kind"]): name
            for name, definition in self.definitions.items()
            for kind in definition.get("x-kubernetes-group-version-kind", [])
        }

    def faults_of(self, document):
        """Returns a document's validation errors, or None if its kind is not built into Kubernetes."""
        group, _, version = document["apiVersion"].rpartition("/")
        name = self.kinds.get((group, version, document["kind"]))
        return name and list(self.faults({"$ref": "#/definitions/" + name}, document, document["kind"]))

    def faults(self, schema, value, path):
        if "$ref" in schema:
            schema = self.definitions[schema["$ref"].removeprefix("#/definitions/")]
        if schema.get("format") == "int-or-string" or "type" not in schema and "properties" not in schema:
            return
        kind = schema.get("type", "object")
        if value is None:
            return
        if not isinstance(value, TYPES[kind]) or kind != "boolean" and isinstance(value, bool):
            # Quantities are strings that may be written as numbers.
            if not (kind == "string" and schema.get("description", "").startswith("Quantity")):
                yield f"{path}: {value!r} is not of type {kind}"
            return
        if kind == "array":
            for index, item in enumerate(value):
                yield from self.faults(schema["items"], item, f"{path}[{index}]")
        if kind == "object":
            known, rest = schema.get("properties", {}), schema.get("additionalProperties")
            yield from (f"{path}.{name} is missing" for name in schema.get("required", []) if name not in value)
            for name, item in value.items():
                if name in known or rest:
                    yield from self.faults(known.get(name, rest), item, f"{path}.{name}")
                elif known:
                    yield f"{path}.{name} is unknown"


def main():
    schemas, found, checked = Schemas(sys.argv[1]), [], 0
    for path in sys.argv[2:]:
        with open(path) as file:
            for document in filter(None, yaml.safe_load_all(file)):
                faults = schemas.faults_of(document)
                checked += faults is not None
                found += [f"{path}: {fault}" for fault in faults or []]
    print("\n".join(found) if found else f"{checked} manifests are valid")
    sys.exit(bool(found) or not checked)


if __name__ == "__main__":
    main()
