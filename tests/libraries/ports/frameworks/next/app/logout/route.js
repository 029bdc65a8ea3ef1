import { NextResponse } from 'next/server';

export function POST(request) {
  const answer = NextResponse.redirect(new URL('/', request.url), 303);
  answer.cookies.delete('user');
  return answer;
}
