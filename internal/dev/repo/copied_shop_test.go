package repo

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// copyShop follows the order service's README: it copies the folder into another module, changes the
// import, and deletes the experiments.
func copyShop(t *testing.T) (dir string) {
	dir = t.TempDir()
	root, err := os.Getwd()
	require.NoError(t, err)
	copyFile := func(from, to string, replacements ...string) {
		text, err := os.ReadFile(from)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, to), []byte(strings.NewReplacer(replacements...).Replace(string(text))), 0o600))
	}

	require.NoError(t, os.CopyFS(filepath.Join(dir, "orders"), os.DirFS("examples/orders")))
	copyFile("go.sum", "go.sum")
	copyFile("go.mod", "go.mod", "module outlog", fmt.Sprintf("module myshop\nrequire outlog v0.0.0\nreplace outlog => %q", root))
	copyFile("examples/orders/cmd/shop/main.go", "orders/cmd/shop/main.go", "outlog/examples/orders", "myshop/orders")
	require.NoError(t, os.Remove(filepath.Join(dir, "orders/experiments.go")))
	return dir
}

func TestShopWorksInAnotherModule(t *testing.T) {
	testkit.OnlyWhole(t)
	dir := copyShop(t)
	output, err := exec.Command("go", "-C", dir, "build", "-o", "shop", "./orders/cmd/shop").CombinedOutput()
	require.NoError(t, err, "%s", output)

	shop := exec.CommandContext(testkit.Limited(t), filepath.Join(dir, "shop"), "-dir", filepath.Join(dir, "data"), "-port", "0")
	shop.Stderr = t.Output()
	stdout, err := shop.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, shop.Start())
	line, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	base := strings.TrimSuffix(line, "shop\n")
	read := func(response *http.Response, err error) string {
		require.NoError(t, err)
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		return string(body)
	}

	page, err := http.PostForm(base+"shop", url.Values{
		"do": {"place"}, "key": {"k1"}, "customer_id": {"c1"}, "sku": {"tea"}, "qty": {"2"}, "unit_price_cents": {"450"},
	})
	require.NotContains(t, read(page, err), "Experiment")
	order := read(http.Get(base + "orders/" + page.Request.URL.Query().Get("order") + "?wait=30s"))
	require.Contains(t, order, `"reservations":[{"sku":"tea","qty":2`)

	require.NoError(t, shop.Process.Signal(os.Interrupt))
	require.NoError(t, shop.Wait())
}
