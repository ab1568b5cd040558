package chart

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"testing"

	"github.com/datalayer/node-mounts/internal/controller/controllercmd"
)

// controllerVariable makes the test binary act as the controller. The controller reads KUBECONFIG from its environment,
// which parallel tests cannot change, so it needs its own process.
const controllerVariable = "CHART_TEST_CONTROLLER"

func TestMain(m *testing.M) {
	if os.Getenv(controllerVariable) == "" {
		os.Exit(m.Run())
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := controllercmd.Command().ExecuteContext(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
