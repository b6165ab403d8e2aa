"""A gRPC backend."""

from concurrent.futures import ThreadPoolExecutor

import grpc

ADDRESS = "127.0.81.2"


class Backend(grpc.GenericRpcHandler):
    """A server that answers every call with its first port."""

    def __init__(self, host: str = ADDRESS, ports: int = 1) -> None:
        self.server = grpc.server(ThreadPoolExecutor(2), handlers=(self,))
        self.ports = [self.server.add_insecure_port(f"{host}:0") for _ in range(ports)]
        self.port = self.ports[0]
        self.server.start()

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        return grpc.unary_unary_rpc_method_handler(lambda request, context: b"%d" % self.port)
