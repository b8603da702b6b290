//! The macro that starts a row of the route table. Its names are resolved there.

/// Starts a row: `route!(METHOD PATH, ROLE, SCOPE, HANDLER(MORE_ARGUMENTS), DESCRIPTION)`. The word
/// `body` as the first argument stands for the parsed JSON body.
macro_rules! route {
    ($method:ident $path:expr, $role:ident, $scope:ident, $module:ident::$handler:ident(body $(, $more:expr)*), $what:expr) => {
        Route::new(
            Method::$method,
            $path,
            $role,
            Scope::$scope,
            |input| Box::pin(async move {
                let body = input.json().await?;
                $module::$handler(input, body, $($more),*).await.map(IntoResponse::into_response)
            }),
            |operation| describe_with_body(operation, |input, body| $module::$handler(input, body, $($more),*)),
            $what,
        )
        .json()
    };
    ($method:ident $path:expr, $role:ident, $scope:ident, $module:ident::$handler:ident($($more:expr),*), $what:expr) => {
        Route::new(
            Method::$method,
            $path,
            $role,
            Scope::$scope,
            |input| Box::pin($module::$handler(input, $($more),*).map_ok(IntoResponse::into_response)),
            |operation| describe(operation, |input| $module::$handler(input, $($more),*)),
            $what,
        )
    };
}

pub(super) use route;
