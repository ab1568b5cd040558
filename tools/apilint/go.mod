// kube-api-linter, in its own module because it requires another version of golangci-lint. Keep the versions of the
// modules that it shares with the main go.mod equal: they are then compiled only once.
module github.com/datalayer/node-mounts/tools/apilint

go 1.26.0

require (
	golang.org/x/tools v0.49.0
	sigs.k8s.io/kube-api-linter v0.0.0-20260716143926-092fe0c72997
)

require (
	go.yaml.in/yaml/v2 v2.4.4 // indirect
	golang.org/x/mod v0.39.0 // indirect
	golang.org/x/sync v0.22.0 // indirect
	k8s.io/apimachinery v0.37.2 // indirect
	k8s.io/gengo/v2 v2.0.0-20250922181213-ec3ebc5fd46b // indirect
	k8s.io/utils v0.0.0-20261023123148-ca04ba58ecab // indirect
	sigs.k8s.io/yaml v1.6.0 // indirect
)
