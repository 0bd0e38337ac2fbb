package main

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
)

// wheelPlatforms are the platform tags of the wheels. The Linux binaries are static, so they
// run with both glibc and musl. Go 1.27 requires macOS 13.
var wheelPlatforms = map[string]string{
	"linux/amd64":   "manylinux_2_17_x86_64.musllinux_1_1_x86_64",
	"linux/arm64":   "manylinux_2_17_aarch64.musllinux_1_1_aarch64",
	"linux/arm":     "linux_armv6l.manylinux_2_17_armv7l.musllinux_1_1_armv7l",
	"linux/386":     "manylinux_2_17_i686.musllinux_1_1_i686",
	"darwin/arm64":  "macosx_13_0_arm64",
	"darwin/amd64":  "macosx_13_0_x86_64",
	"windows/amd64": "win_amd64",
}

// wheelVersion converts a Go module version to one that PEP 440 allows. Anything but a plain
// release becomes a development version, with the rest as its local part.
func wheelVersion(version string) string {
	parts := regexp.MustCompile(`[-+]+`).Split(version, -1)
	if len(parts) == 1 {
		return version
	}
	return parts[0] + ".dev0+" + strings.ToLower(strings.Join(parts[1:], "."))
}

// writeWheel writes the Python package: the client, and the binary as a script, which pip
// installs as the command outlog. A target for which Python has no platform tag gets none.
func (b *binary) writeWheel(out string) error {
	platforms, ok := wheelPlatforms[b.goos+"/"+b.goarch]
	if !ok {
		return nil
	}
	readme, err := clientReadme(b.root, "python")
	if err != nil {
		return err
	}

	version := wheelVersion(b.version)
	name := "outlog-" + version
	var p packed
	p.addAll("outlog/", filepath.Join(b.root, "clients", "python", "outlog"), "*.py", "py.typed")
	p.addFile(name+".data/scripts/"+b.program(), b.path, 0o755)
	info := name + ".dist-info/"
	p.addAll(info+"licenses/", b.root, "LICENSE", "THIRD_PARTY.txt")
	p.addText(info+"METADATA", "Metadata-Version: 2.4\nName: outlog\nVersion: "+version+"\n"+
		"Summary: The outlog command, and a client for the transactional outbox\nRequires-Python: >=3.10\n"+
		"License-Expression: Apache-2.0\nLicense-File: LICENSE\nLicense-File: THIRD_PARTY.txt\n"+
		"Description-Content-Type: text/markdown\n\n"+readme)
	p.addText(info+"WHEEL", "Wheel-Version: 1.0\nGenerator: outlog\nRoot-Is-Purelib: false\nTag: py3-none-"+
		strings.ReplaceAll(platforms, ".", "\nTag: py3-none-")+"\n")
	p.addText(info+"entry_points.txt", "[pytest11]\noutlog = outlog.pytest_plugin\n")
	var record strings.Builder
	for _, m := range p.members {
		sum := sha256.Sum256(m.data)
		fmt.Fprintf(&record, "%s,sha256=%s,%d\n", m.name, base64.RawURLEncoding.EncodeToString(sum[:]), len(m.data))
	}
	p.addText(info+"RECORD", record.String()+info+"RECORD,,\n")
	return p.write(filepath.Join(out, name+"-py3-none-"+platforms+".whl"), zipped, b.committed)
}
