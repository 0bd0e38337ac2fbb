package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// nodeNames are Node's names for the systems and processors that Go names differently.
var nodeNames = map[string]string{"windows": "win32", "amd64": "x64", "386": "ia32"}

// writePlatformPackage writes the npm package that holds only the binary.
func (b *binary) writePlatformPackage(out string) error {
	system, cpu := cmp.Or(nodeNames[b.goos], b.goos), cmp.Or(nodeNames[b.goarch], b.goarch)
	var p packed
	p.addFile("package/"+b.program(), b.path, 0o755)
	p.addAll("package/", b.root, "LICENSE", "THIRD_PARTY.txt")
	return b.writeNPM(out, p, map[string]any{
		"name": "outlog-" + system + "-" + cpu, "description": "The binary for the package outlog", "license": "Apache-2.0",
		"private": true, "os": []string{system}, "cpu": []string{cpu}, "preferUnplugged": true,
	})
}

// writeClientPackage compiles the TypeScript client, and writes the npm package outlog. Its
// command runs the binary of whichever platform package is installed next to it.
func (b *binary) writeClientPackage(work, out string) error {
	source, dir := filepath.Join(b.root, "clients", "node"), filepath.Join(work, "node")
	if err := os.CopyFS(filepath.Join(dir, "src"), os.DirFS(filepath.Join(source, "src"))); err != nil {
		return err
	}
	var manifest map[string]any
	for _, name := range []string{"package.json", "package-lock.json", "tsconfig.json"} {
		text, err := os.ReadFile(filepath.Join(source, name))
		if err == nil && name == "package.json" {
			err = json.Unmarshal(text, &manifest)
		}
		if err = cmp.Or(err, os.WriteFile(filepath.Join(dir, name), text, 0o644)); err != nil {
			return err
		}
	}
	for _, args := range [][]string{{"ci", "--ignore-scripts", "--include=dev", "--no-audit", "--no-fund"}, {"run", "build"}} {
		cmd := exec.Command("npm", args...)
		cmd.Dir = dir
		if text, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("compile the npm package, which requires Node 26 or later: npm %s: %w: %s", args[0], err, text)
		}
	}
	delete(manifest, "scripts")
	delete(manifest, "devDependencies")
	manifest["description"] = "The outlog command, and a client for the transactional outbox"
	manifest["bin"] = map[string]string{"outlog": "dist/command.js"} // In a clone, it would hide the one on PATH.

	readme, err := clientReadme(b.root, "node")
	if err != nil {
		return err
	}
	var p packed
	p.addText("package/README.md", readme)
	p.addAll("package/dist/", filepath.Join(dir, "dist"), "*.*", "cjs/*")
	p.addAll("package/", b.root, "LICENSE")
	return b.writeNPM(out, p, manifest)
}

// writeNPM adds the manifest to a package, and writes it under the name that `npm pack` would use.
// The keys are written in alphabetical order, so exports must not depend on the order of its conditions.
func (b *binary) writeNPM(out string, p packed, manifest map[string]any) error {
	manifest["version"] = b.version
	text, err := json.MarshalIndent(manifest, "", "  ")
	if err != nil {
		return err
	}
	p.addText("package/package.json", string(text)+"\n")
	return p.write(filepath.Join(out, fmt.Sprintf("%s-%s.tgz", manifest["name"], b.version)), tarGz, b.committed)
}
