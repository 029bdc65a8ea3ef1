import { NextResponse } from 'next/server';

export function proxy(request) {
  if (!request.cookies.has('user')) return NextResponse.redirect(new URL('/login', request.url));
}

export const config = { matcher: '/' };
