# Which packages may import what, and where the clock may be read, is checked by Go tests in internal/testtools/lint.
version: "2"

run:
  timeout: 20m

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

linters:
  default: none
  enable:
    - bodyclose
    - containedctx
    - contextcheck
    - copyloopvar
    - durationcheck
    - errcheck
    - errname
    - errorlint
    - exhaustive
    - fatcontext
    - forbidigo
    - forcetypeassert
    - gochecknoglobals
    - gochecknoinits
    - godot
    - gosec
    - govet
    - iface
    - importas
    - ineffassign
    - intrange
    - misspell
    - modernize
    - nakedret
    - nilerr
    - noctx
    - nolintlint
    - perfsprint
    - predeclared
    - reassign
    - recvcheck
    - revive
    - staticcheck
    - thelper
    - tparallel
    - unconvert
    - unparam
    - unused
    - usetesting

  settings:
    errcheck:
      # Printing for people has nowhere to report its own failure.
      exclude-functions:
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln

    exhaustive:
      check: [switch]
      default-signifies-exhaustive: false
      # Only our own enums are small and closed.
      ignore-types: ['^(go/token|reflect|syscall|google\.golang\.org/.*|github\.com/hashicorp/.*|github\.com/limpet-dev/limpet/faults/.*)\.']

    forbidigo:
      analyze-types: true
      forbid:
        - pattern: '^(fmt\.Print.*|print|println)$'
          msg: use the logger
        - pattern: '^os\.Exit$'
          msg: only main exits
        - pattern: '\.Set(Version|Help|Usage)Template$'
          msg: "cobra runs text/template then, and the program grows by a fifth"

    gosec:
      excludes:
        - G204 # which program is started is for the operator or the user to say, and no caller of a node names one
        - G304 # so is which file is read
        - G115 # lengths and numbers are bounded where they come in (internal/text/input); the others are kept bit by bit

    # In tables for people, fmt.Sprint reads better than four strconv functions.
    perfsprint: {integer-format: false, bool-format: false, hex-format: false}
    nolintlint:
      allow-unused: false
      require-explanation: true
      require-specific: true

    revive:
      rules:
        - name: exported
        - name: package-comments
        - name: context-as-argument
        - name: error-strings
        - name: receiver-naming
        - name: argument-limit
          arguments: [6]
        - name: function-result-limit
          arguments: [3]

  exclusions:
    generated: strict
    paths:
      - node_modules
      - fsm/format1 # frozen: see its package comment
    rules:
      # Commands print and exit; so do small tools and example programs.
      - path: '^(bench/measure/peers/sdks|cmd|examples|tests|web/build)/|^bench/measure/[^/]+$'
        linters: [forbidigo]
        text: only main exits|use the logger
      # A process outlives the call that starts it, and stops after the context of that call.
      - path: '^(bench/measure|cmd|tests|faults/(lab|sim)|internal/dev/devcluster)/'
        linters: [contextcheck]
      # Tests keep tables and fakes in package variables, print when they are
      # the program under test, and need no comment on what they export.
      - path: '_test\.go$'
        linters: [gochecknoglobals, gosec, revive, forbidigo]
      # The function that these calls get is the test itself, and not a helper.
      - path: '_test\.go$'
        linters: [thelper]
        source: '\b(AtOnce|Within)\(.*func\(t \*testing\.T\)'
      # The operator names the data directory. gosec takes the path that a test passes for a stranger's.
      - path: '^cluster/logstore/'
        linters: [gosec]
        text: G703
      # A request in a test or an example may live as long as its program.
      - path: '_test\.go$|^examples/'
        linters: [noctx]
      # A task's context is not its caller's.
      - path: '^examples/'
        linters: [contextcheck]

formatters:
  enable: [gofumpt, gci]
  settings:
    gofumpt:
      module-path: github.com/limpet-dev/limpet
    gci:
      sections: [standard, default, prefix(github.com/limpet-dev/limpet)]
  exclusions:
    generated: strict
    paths:
      - testdata
      - node_modules
      - fsm/format1 # frozen: see its package comment
