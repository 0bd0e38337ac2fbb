package standalone

import (
	"log/slog"
	"net/http"

	"outlog/examples/orders"
	"outlog/internal/base/web"
	"outlog/internal/dev/chaos"
	"outlog/internal/service"
	"outlog/node"
)

// shop returns the example order service. fault names a fault that the service injects into itself for
// `outlog torture`, and is normally "".
func shop(fault string) *service.Plugin {
	return &service.Plugin{
		Title:      "the order service",
		Command:    "serve",
		Migrations: orders.Migrations(),
		Consumers:  orders.Consumers,
		Checks:     orders.Checks,
		Configure:  func(opts *node.Options) { chaos.Inject(fault, opts) },
		Routes: func(mux *http.ServeMux, n *node.Node, log *slog.Logger) {
			addShop := func(mux *http.ServeMux, consoleURL string) {
				pages := orders.New(shopHost{chaos.Wrap(fault, n), consoleURL}, log.With("component", "orders"))
				pages.Routes(mux)
				pages.ShopRoutes(mux)
			}
			addShop(mux, "status/")

			// The console's login covers only its own folder, so the page and its links are there too.
			inConsole := http.NewServeMux()
			addShop(inConsole, "./")
			for _, pattern := range []string{"GET /status/shop", "POST /status/shop", "GET /status/orders/{id}"} {
				mux.Handle(pattern, http.StripPrefix(web.ConsolePath, inConsole))
			}
		},
	}
}

// shopHost tells the shop's page about the login and the console.
type shopHost struct {
	orders.Outlog
	consoleURL string
}

func (shopHost) MayAct(r *http.Request) bool { return web.MayAct(r) }
func (h shopHost) ConsoleURL() string        { return h.consoleURL }
