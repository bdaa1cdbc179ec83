//! The macros that turn the rows of `table.rs` into code. They use the imports of that file.

/// Generates the list `RPCS`, the functions `kind_of` and `http_services`, and for each service an
/// adapter that implements tonic's trait. So an RPC of a `.proto` file without a row is a missing
/// trait method.
macro_rules! rpcs {
    ($(
        service $service:literal: $adapter:ident, $tonic_trait:ident, $tonic_server:ident {$(
            $shape:ident $name:literal {
                fn $method:ident($request:ty) -> $response:ty $(as $stream_type:ident)?;
                handler: $handler:path,
                admission: $kind:ident,
                checks: [$($check:ident),*],
                audit: $subject:path,
                json: [$($json_path:literal),*],
            }
        )*}
    )*) => {
        /// All RPCs of the client port.
        pub(crate) static RPCS: &[Rpc] = &[$($(
            Rpc {
                service: $service,
                name: $name,
                shape: Shape::$shape,
                json_paths: &[$($json_path),*],
            },
        )*)*];

        /// How admission control treats the call `package.Service/Method`.
        pub(crate) fn kind_of(call: &str) -> Kind {
            match call {
                $($(concat!($service, "/", $name) => Kind::$kind,)*)*
                _unknown => Kind::NORMAL,
            }
        }

        /// tonic's servers, by the name of their service. They refuse messages above `bytes_max`.
        pub(crate) fn http_services(
            api: &Arc<Api>,
            bytes_max: usize,
        ) -> BTreeMap<&'static str, HttpService> {
            let mut services = BTreeMap::new();
            $(
                let server = $tonic_server::new($adapter::new(api));
                let server = server.max_decoding_message_size(bytes_max);
                services.insert($service, HttpService::new(server, bytes_max));
            )*
            services
        }

        $(
            pub(crate) struct $adapter {
                pub(crate) api: Arc<Api>,
                $($method: Method,)*
            }

            impl $adapter {
                pub(crate) fn new(api: &Arc<Api>) -> $adapter {
                    $adapter {
                        api: api.clone(),
                        $($method: Method {
                            counters: api.interceptor.counters($service, $name, Shape::$shape),
                            checks: &[$(Check::$check),*],
                        },)*
                    }
                }
            }

            #[tonic::async_trait]
            impl $tonic_trait for $adapter {$(
                $(type $stream_type = $response;)?

                async fn $method(
                    &self,
                    request: Request<$request>,
                ) -> Result<Response<$response>, Status> {
                    let api = &*self.api;
                    let method = &self.$method;
                    serve!($shape, api, method, request, $handler, $subject).await
                }
            )*}

            $(if_unary! { $shape,
                impl UnaryRequest for $request {
                    type Response = $response;
                    type Adapter = $adapter;

                    const PATH: &'static [u8] = concat!("/", $service, "/", $name).as_bytes();
                    const SUBJECT: fn(&Self) -> Subject = $subject;

                    fn method(adapter: &$adapter) -> &Method {
                        &adapter.$method
                    }

                    fn handle(
                        self,
                        call: UnaryCall<'_>,
                    ) -> impl Future<Output = Result<$response, Status>> + Send {
                        $handler(call, self).map_err(IntoStatus::into_status)
                    }
                }
            })*
        )*
    };
}

/// The future that serves one call. A unary call finds its handler through `UnaryRequest`.
macro_rules! serve {
    (Unary, $api:ident, $method:ident, $request:ident, $handler:path, $subject:path) => {
        $api.serve_unary($method, $request)
    };
    ($stream:ident, $api:ident, $method:ident, $request:ident, $handler:path, $subject:path) => {
        $handler(StreamCall { api: $api, method: $method, subject: $subject }, $request)
    };
}

/// Keeps an item only if the shape is `Unary`.
macro_rules! if_unary {
    (Unary, $item:item) => {
        $item
    };
    ($stream:ident, $item:item) => {};
}

pub(super) use {if_unary, rpcs, serve};
