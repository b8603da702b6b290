// FormatJS looks for these as it loads, and their getters would load it again.
Object.assign(Intl, { getCanonicalLocales: undefined, Locale: undefined });
