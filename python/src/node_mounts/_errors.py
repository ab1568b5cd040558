from ._codes import REMEDIES


class NodeMountsError(Exception):
    """The base of this package's exceptions. Programs may act on `code`; `message` and `remedy` are for people."""

    def __init__(self, code: str, message: str, remedy: str) -> None:
        super().__init__(code, message, remedy)
        self.code = code
        self.message = message
        self.remedy = remedy

    def __str__(self) -> str:
        return f"{self.code}: {self.message}\nhint: {self.remedy}"


class MountError(NodeMountsError):
    """The controller or the agent reported a failure. `code` is listed in docs/reference/codes.md."""


class WaitTimeoutError(NodeMountsError):
    """There was no result in time. `code` is the last reason of the Ready condition, such as NoPods."""


class ApiError(NodeMountsError):
    """A request to the API server failed. `code` is its reason, such as Forbidden, or Unavailable."""

    @property
    def transient(self) -> bool:
        """Whether the request may have been applied, or may succeed if it is repeated."""
        return self.code == "Unavailable"


def mount_error(code: str, message: str) -> MountError:
    return MountError(code, message, REMEDIES.get(code, "Upgrade this package, which does not know the code."))


def timeout_error(code: str, message: str) -> WaitTimeoutError:
    remedies = REMEDIES | {
        "NoPods": "Check that the Pod runs, and that it was created from a template that is prepared for mounts.",
        "NoStatus": "Check that the chart has controller.enabled, and serves this namespace.",
    }
    return WaitTimeoutError(code, message, remedies.get(code, "Raise the timeout, or run `node-mounts verify`."))


def api_error(reason: str, message: str) -> ApiError:
    remedies = {
        "AlreadyExists": "Choose another name, or delete that object.",
        "Forbidden": "Ask for node-mounts-user and `use` on the policy, or for node-mounts-service and `delegate`.",
        "Invalid": "Correct the argument that the message names.",
        "NotFound": "Check the name and the namespace, and that the chart has controller.enabled.",
        "Unauthorized": "Log in to the cluster again.",
        "Unavailable": "Check the connection to the API server, and retry.",
    }
    return ApiError(reason, message, remedies.get(reason, "Read the message for the cause."))
