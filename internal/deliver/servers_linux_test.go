package deliver

import (
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/network"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
)

var realServers = flag.Bool("servers", false, "run TestLikeCurl, which needs Debian's nginx and Apache, curl and openssl")

// certificates is a folder with an authority root, an authority middle below it, and what they have issued.
type certificates struct {
	t   *testing.T
	dir string
}

func newCertificates(t *testing.T) certificates {
	c := certificates{t, t.TempDir()}
	require.NoError(t, os.Chmod(filepath.Dir(c.dir), 0o755))
	for _, name := range [][3]string{{"root", "", "TRUE"}, {"middle", "root", "TRUE"}, {"server", "root", "FALSE"}, {"direct", "root", "FALSE"}, {"leaf", "middle", "FALSE"}, {"stranger", "", "FALSE"}} {
		command := fmt.Sprintf("openssl req -x509 -newkey rsa:2048 -nodes -keyout %[1]s.key -out %[1]s.pem -subj /CN=%[1]s -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:%s", name[0], name[2])
		if name[1] != "" {
			command += fmt.Sprintf(" -CA %[1]s.pem -CAkey %[1]s.key", name[1])
		}
		c.shell(command)
	}
	c.shell("cat leaf.pem middle.pem > chain.pem; cp leaf.key chain.key; cat direct.key direct.pem > both.pem; mkdir -p www/secure; echo ok | tee www/hook > www/secure/hook")
	return c
}

func (c certificates) command(line string) *exec.Cmd {
	cmd := exec.Command("sh", "-c", line)
	cmd.Dir = c.dir
	return cmd
}

func (c certificates) shell(line string) {
	out, err := c.command(line).CombinedOutput()
	require.NoError(c.t, err, "%s", out)
}

// serve starts a server whose configuration has DIR and ADDRESS, and returns its URL.
func (c certificates) serve(command, config string) string {
	address := testkit.FreeAddress(c.t)
	file := filepath.Join(c.dir, address+".conf")
	require.NoError(c.t, os.WriteFile(file, []byte(strings.NewReplacer("DIR", c.dir, "ADDRESS", address).Replace(config)), 0o600))
	cmd := c.command("exec " + command + " " + file)
	cmd.Stderr = os.Stderr
	require.NoError(c.t, cmd.Start())
	c.t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	require.Eventually(c.t, func() bool {
		conn, err := net.Dial("tcp", address)
		return err == nil && conn.Close() == nil
	}, testkit.Limit, 10*time.Millisecond)
	return "https://" + address
}

func (c certificates) nginx(protocol string) string {
	return c.serve("nginx -e /dev/null -p . -c", `daemon off; master_process off; pid DIR/nginx.pid; error_log /dev/null; events {}
		http { access_log off; client_body_temp_path DIR; proxy_temp_path DIR; fastcgi_temp_path DIR; uwsgi_temp_path DIR; scgi_temp_path DIR;
		server { listen ADDRESS ssl; ssl_protocols `+protocol+`; ssl_certificate DIR/server.pem; ssl_certificate_key DIR/server.key; ssl_verify_client on; ssl_verify_depth 2;
		ssl_client_certificate DIR/root.pem; ssl_trusted_certificate DIR/middle.pem; location / { return 200; } } }`)
}

// apache asks for the certificate only below /secure.
func (c certificates) apache(protocol, http string) string {
	var modules string
	for _, name := range []string{"mpm_event", "authz_core", "ssl", "http2"} {
		modules += fmt.Sprintf("LoadModule %s_module /usr/lib/apache2/modules/mod_%[1]s.so\n", name)
	}
	return c.serve("apache2 -X -f", modules+`ServerName 127.0.0.1
		ServerRoot DIR
		PidFile DIR/ADDRESS.pid
		ErrorLog /dev/null
		User nobody
		Group nogroup
		Listen ADDRESS
		DocumentRoot DIR/www
		Protocols `+http+`
		SSLEngine on
		SSLProtocol `+protocol+`
		SSLCertificateFile DIR/server.pem
		SSLCertificateKeyFile DIR/server.key
		SSLCACertificateFile DIR/root.pem
		<Location /secure>
		SSLVerifyClient require
		SSLVerifyDepth 2
		</Location>
	`)
}

// TestLikeCurl: with the same files, outlog reaches each server that curl reaches, or says why it cannot.
func TestLikeCurl(t *testing.T) {
	if !*realServers {
		testkit.RunsElsewhere(t, "run with -servers")
	}
	c := newCertificates(t)
	const late = "Apache, TLS 1.3"
	for server, address := range map[string]string{
		"nginx, TLS 1.2":          c.nginx("TLSv1.2"),
		"nginx, TLS 1.3":          c.nginx("TLSv1.3"),
		"Apache, TLS 1.2":         c.apache("TLSv1.2", "http/1.1") + "/secure",
		"Apache, TLS 1.2, HTTP/2": c.apache("TLSv1.2", "h2 http/1.1") + "/secure",
		late:                      c.apache("TLSv1.3", "http/1.1") + "/secure",
	} {
		reached := 0
		for _, client := range []string{"direct", "leaf", "chain", "both", "stranger"} {
			n, files := network.Network{CA: filepath.Join(c.dir, "root.pem"), Cert: filepath.Join(c.dir, client+".pem")}, "--cert "+client+".pem"
			if client != "both" {
				n.Key, files = filepath.Join(c.dir, client+".key"), files+" --key "+client+".key"
			}
			curl := c.command("curl -q --noproxy '*' -fs -m 20 -d {} --cacert root.pem "+files+" "+address+"/hook").Run() == nil
			if curl {
				reached++
			}
			to := open(t, Spec{To: &webhook.Webhook{URL: address + "/hook", Network: n}})
			for range 3 {
				if r := to.sendUnlogged(t.Context(), event); server == late {
					require.Contains(t, r.Status, "did not ask for the client certificate in the TLS 1.3 handshake")
				} else {
					require.Equal(t, curl, r.OK(), "%s, %s: %s", server, client, r.Text())
				}
			}
		}
		require.GreaterOrEqual(t, reached, 3, server)
	}
}
