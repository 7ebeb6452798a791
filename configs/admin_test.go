package configs

import "testing"

func TestFindAdmin(t *testing.T) {
	const broken = "virtual_ips:\n  - {name: front\n"
	for text, want := range map[string]string{
		broken:                          "/run/sttcp/admin.sock",
		"services: [{name: web}]":       "/run/sttcp/admin.sock",
		"node: {nane: g1, run_dir: /r}": "/r/admin.sock",
		"node: {colour: red, run_dir: /r}\ndrain: soon":                 "/r/admin.sock",
		"node:\n  name: g1\n\n# a comment\n  run_dir: /r\n" + broken:    "/r/admin.sock",
		broken + "admin: {listen: '10.9.0.1:9781', token_file: /token}": "10.9.0.1:9781/token",

		// The default socket could belong to another node.
		"node: {run_dir: relative}":     "",
		"node: {run_dir: /r\n" + broken: "",
		"node: {rundir: /r}":            "",
		"node: {}\nadmn: {listen: /a}":  "",
		"node: g1":                      "",
		"another: file":                 "",
	} {
		address, tokenFile, ok := (&File{Text: []byte(text)}).FindAdmin()
		equal(t, text, address+tokenFile, want)
		equal(t, text, ok, want != "")
	}
	address, _, _ := (&File{Text: []byte(broken), Overrides: []Override{{"node.run_dir", "/o", "--set"}}}).FindAdmin()
	equal(t, "with an override", address, "/o/admin.sock")
}
