//! Macros that expand the rows of `table.rs` into code. They rely on that file's imports.
//!
//! The generated code is duplicated per RPC, so it only decodes the request and calls the handler.

/// Generates the lists `RPCS` and `HANDLERS`, and implements `UnaryRequest` for each unary row.
macro_rules! rpcs {
    ($(
        service $service:literal {$(
            $shape:ident $name:literal {
                request: $request:ty,
                handler: $handler:path,
                admission: $kind:ident,
                checks: [$($check:ident),*],
                audit: $subject:path,
                json: [$($json_path:literal),*],
            }
        )*}
    )*) => {
        /// All RPCs served on the client port.
        pub(crate) static RPCS: &[Rpc] = &[$($(
            Rpc {
                service: $service,
                name: $name,
                path: concat!("/", $service, "/", $name),
                shape: Shape::$shape,
                admission: Kind::$kind,
                checks: &[$(Check::$check),*],
                json_paths: &[$($json_path),*],
                #[cfg(test)]
                request_type: stringify!($request),
            },
        )*)*];

        /// The handlers of `RPCS`, in the same order.
        pub(crate) static HANDLERS: &[Handler] = &[$($(
            handler!($shape, $request, $handler, $subject),
        )*)*];

        $($(unary_request!($shape, $request, $handler, $subject);)*)*
    };
}

/// Generates the `Handler` for a row.
macro_rules! handler {
    (Unary, $request:ty, $handler:path, $subject:path) => {
        Handler::Unary(|message| Ok(Box::new(detcd_proto::decode::<$request>(message)?)))
    };
    (ServerStream, $request:ty, $handler:path, $subject:path) => {
        Handler::Stream(|api, method, request| {
            Box::pin(async move {
                let request = decoder::decoded::<$request>(request).await?;
                let call = StreamCall { api, method, subject: $subject };
                $handler(call, request).await.map(encoder::body)
            })
        })
    };
    (BidiStream, $request:ty, $handler:path, $subject:path) => {
        Handler::Stream(|api, method, request| {
            Box::pin(async move {
                let requests = request.map(decoder::Messages::stream::<$request>);
                let call = StreamCall { api, method, subject: $subject };
                $handler(call, requests).await.map(encoder::body)
            })
        })
    };
}

/// Implements `UnaryRequest`, if the shape is `Unary`.
macro_rules! unary_request {
    (Unary, $request:ty, $handler:path, $subject:path) => {
        impl UnaryRequest for $request {
            fn subject(&self) -> Subject {
                $subject(self)
            }

            fn handle(self: Box<Self>, call: UnaryCall<'_>) -> UnaryFuture<'_> {
                Box::pin(async move {
                    let response: <$request as Unary>::Response =
                        $handler(call, *self).await.map_err(IntoStatus::into_status)?;
                    Ok(Box::new(response) as _)
                })
            }
        }
    };
    ($stream:ident, $request:ty, $handler:path, $subject:path) => {};
}

pub(super) use {handler, rpcs, unary_request};
