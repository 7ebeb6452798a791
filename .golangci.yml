# `make lint` runs these linters. `make check` runs only govet and staticcheck, which compile much faster.
version: "2"

linters:
  default: standard # errcheck, govet, ineffassign, staticcheck, unused
  enable:
    - copyloopvar
    - nolintlint
    - unconvert
    - wastedassign
  settings:
    nolintlint:
      require-explanation: true
      require-specific: true
    staticcheck:
      checks: [all, -QF*, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -ST1023] # the defaults of staticcheck itself
  exclusions:
    presets:
      - std-error-handling # Close, Flush, Remove and printing
    rules:
      - {path: _test\.go, linters: [errcheck]} # a test's peers often must fail

formatters:
  enable:
    - gofmt

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
